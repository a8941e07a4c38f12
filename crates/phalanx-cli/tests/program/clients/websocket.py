"""An MQTT over WebSocket client (Debian's python3-paho-mqtt) that publishes to itself and prints the received sizes.

    websocket.py PORT                      without TLS
    websocket.py PORT CA_FILE PASSWORD     with TLS, authenticated as lamp-7
"""

import json
import sys
import threading

import paho.mqtt.client as mqtt

TIMEOUT_SECONDS = 60
SIZES = [0, 1, 125, 126, 65_535, 65_536, 300_000]


def main():
    port, credentials = int(sys.argv[1]), sys.argv[2:]
    sizes, is_subscribed, is_complete = [], threading.Event(), threading.Event()

    def on_message(_client, _data, message):
        assert message.payload == b"a" * len(message.payload)
        sizes.append(len(message.payload))
        if len(sizes) == len(SIZES):
            is_complete.set()

    client = mqtt.Client("lamp-7", transport="websockets")
    if credentials:
        client.tls_set(credentials[0])
        client.username_pw_set("lamp-7", credentials[1])
    client.on_connect = lambda client, *_: client.subscribe("clients/lamp-7/state", 1)
    client.on_subscribe = lambda *_: is_subscribed.set()
    client.on_message = on_message
    client.connect("127.0.0.1", port)
    client.loop_start()
    assert is_subscribed.wait(TIMEOUT_SECONDS), "no SUBACK"
    for size in SIZES:
        client.publish("clients/lamp-7/state", b"a" * size, 1)
    assert is_complete.wait(TIMEOUT_SECONDS), f"only {sizes}"
    client.disconnect()
    client.loop_stop()
    print(json.dumps(sizes))


main()
