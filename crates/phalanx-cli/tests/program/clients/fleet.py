"""Runs many MQTT clients (Debian's python3-paho-mqtt) in one process, controlled by commands on standard input.

    fleet.py PORT...        connects the subscribers to the ports round-robin, then reports "ready"
    publish COUNT           each publisher sends COUNT messages at QoS 1 and at QoS 2, and waits for acknowledgements
    publish-at PORT COUNT   the same, with one new publisher on PORT
    check                   reports how many acknowledged messages the subscribers missed or received twice
"""

import json
import sys
import threading
import time

import paho.mqtt.client as mqtt

SUBSCRIBERS = 50
PUBLISHERS = 40
TIMEOUT_SECONDS = 60


class Subscriber:
    def __init__(self, number, port):
        self.port = port
        self.received = {}
        self.is_subscribed = threading.Event()
        self.is_disconnected = False
        self.client = mqtt.Client(f"subscriber-{number}", clean_session=True)
        self.client.on_connect = lambda client, *_: client.subscribe([("fleet/+/1", 1), ("fleet/+/2", 2)])
        self.client.on_subscribe = lambda *_: self.is_subscribed.set()
        self.client.on_message = self.on_message
        self.client.on_disconnect = self.on_disconnect
        self.client.connect("127.0.0.1", port)
        self.client.loop_start()

    def on_message(self, _client, _data, message):
        payload = message.payload.decode()
        self.received[payload] = self.received.get(payload, 0) + 1

    def on_disconnect(self, *_):
        # Do not reconnect. This test does not cover messages sent to a disconnected subscriber.
        self.is_disconnected = True
        self.client.disconnect()


def publish(port, name, count, acknowledged):
    client = mqtt.Client(name, clean_session=True)
    client.connect("127.0.0.1", port)
    client.loop_start()
    sent = []
    for number in range(count):
        for qos in (1, 2):
            payload = f"{name} {number} {qos}"
            sent.append((payload, client.publish(f"fleet/{name}/{qos}", payload, qos)))
    for payload, info in sent:
        info.wait_for_publish(TIMEOUT_SECONDS)
        if info.is_published():
            acknowledged.append(payload)
    client.disconnect()
    client.loop_stop()


def report(**fields):
    print(json.dumps(fields), flush=True)


def missing(subscriber, acknowledged):
    return [payload for payload in acknowledged if payload not in subscriber.received]


def main():
    ports = [int(port) for port in sys.argv[1:]]
    subscribers = [Subscriber(number, ports[number % len(ports)]) for number in range(SUBSCRIBERS)]
    for subscriber in subscribers:
        assert subscriber.is_subscribed.wait(TIMEOUT_SECONDS), f"no SUBACK from {subscriber.port}"
    report(ready=len(subscribers))
    acknowledged = []
    for rounds, line in enumerate(sys.stdin, 1):
        command = line.split()
        if command[0] == "publish":
            names = [(ports[number % len(ports)], f"publisher-{rounds}-{number}") for number in range(PUBLISHERS)]
            threads = [threading.Thread(target=publish, args=(port, name, int(command[1]), acknowledged)) for port, name in names]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            report(acknowledged=len(acknowledged))
        elif command[0] == "publish-at":
            before, begin = len(acknowledged), time.monotonic()
            publish(int(command[1]), f"late-{rounds}", int(command[2]), acknowledged)
            report(acknowledged=len(acknowledged) - before, seconds=time.monotonic() - begin)
        elif command[0] == "check":
            alive = [subscriber for subscriber in subscribers if not subscriber.is_disconnected]
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while any(missing(subscriber, acknowledged) for subscriber in alive) and time.monotonic() < deadline:
                time.sleep(0.02)
            missed = sum(len(missing(subscriber, acknowledged)) for subscriber in alive)
            duplicates = sum(1 for subscriber in alive for payload, count in subscriber.received.items() if payload.endswith(" 2") and count > 1)
            report(subscribers=len(alive), lacking=missed, twice=duplicates)


main()
