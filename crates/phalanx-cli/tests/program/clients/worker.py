"""A shared-subscription member (Debian's python3-paho-mqtt, MQTT 5) that prints each message, then acknowledges it.

    worker.py PORT ID SUBSCRIPTION
"""

import sys

import paho.mqtt.client as mqtt

port, name, subscription = sys.argv[1:]
client = mqtt.Client(name, protocol=mqtt.MQTTv5)
client.on_connect = lambda client, *_: client.subscribe(subscription, 2)
client.on_message = lambda _client, _data, message: print(message.payload.decode(), flush=True)
client.connect("127.0.0.1", int(port))
client.loop_forever()
