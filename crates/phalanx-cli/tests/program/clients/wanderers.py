"""Runs MQTT clients (Debian's python3-paho-mqtt) with persistent sessions that roam between nodes.

Commands are read from standard input.

    wanderers.py PORT...   connects the roaming clients to the ports round-robin, adds a publisher and several clients
                           with will messages on each port, then reports "ready"
    wander COUNT           moves each roaming client to the next port COUNT times while messages are published
    killed PORT            the node on PORT was killed: reconnects its clients to other nodes
    left PORT              the node on PORT left gracefully: reconnects its clients to other nodes
    check                  stops the publishers and reports how many acknowledged messages were missed or duplicated
    wills                  waits for the will messages of clients on killed nodes and reports how often they arrived
"""

import json
import select
import sys
import time

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

ROAMING_CLIENTS = 100
WILL_CLIENTS_PER_PORT = 10
TIMEOUT_SECONDS = 60
IN_FLIGHT_MAX = 10


class Member:
    """A client on one of the ports. Reconnects automatically until `is_stopped` is set."""

    def __init__(self, name, port, is_persistent=True, will=None):
        self.port, self.is_persistent = port, is_persistent
        self.sessions, self.is_stopped = [], False
        self.client = mqtt.Client(name, protocol=mqtt.MQTTv5)
        self.client.max_inflight_messages_set(IN_FLIGHT_MAX)
        if will:
            self.client.will_set(will, "gone", 1)
        self.client.on_connect = self.on_connect
        self.client.on_disconnect = self.on_disconnect
        self.is_disconnected = True

    def on_connect(self, _client, _data, flags, reason, _properties):
        if reason.value == 0:
            self.sessions.append(flags["session present"])
            self.ready()

    def ready(self):
        pass

    def on_disconnect(self, *_):
        self.is_disconnected = True

    def connect(self):
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600 if self.is_persistent else 0
        self.is_disconnected = False
        try:
            self.client.connect("127.0.0.1", self.port, clean_start=not self.is_persistent, properties=properties)
        except OSError:
            self.is_disconnected = True


class RoamingClient(Member):
    def __init__(self, number, port):
        super().__init__(f"wanderer-{number}", port)
        self.number, self.received, self.is_subscribed = number, {}, False
        self.client.on_message = self.on_message
        self.client.on_subscribe = self.on_subscribe

    def ready(self):
        if not self.sessions[-1]:
            self.client.subscribe([(f"to/{self.number}/1", 1), (f"to/{self.number}/2", 2)])

    def on_subscribe(self, *_):
        self.is_subscribed = True

    def on_message(self, _client, _data, message):
        payload = message.payload.decode()
        self.received[payload] = self.received.get(payload, 0) + 1


class Publisher(Member):
    def __init__(self, port):
        super().__init__(f"publisher-{port}", port)
        self.name = port
        self.count, self.in_flight, self.acknowledged = 0, {}, []
        self.client.on_publish = lambda _client, _data, mid: self.acknowledged.append(self.in_flight.pop(mid))

    def publish(self):
        if self.is_disconnected or self.is_stopped or not self.sessions or len(self.in_flight) >= IN_FLIGHT_MAX:
            return
        self.count += 1
        to, qos = self.count % ROAMING_CLIENTS, self.count % 2 + 1
        payload = f"{self.name} {self.count} {to} {qos}"
        self.in_flight[self.client.publish(f"to/{to}/{qos}", payload, qos).mid] = payload


class Watcher(Member):
    def __init__(self, port):
        super().__init__("watcher", port)
        self.wills = {}
        self.client.on_message = self.on_message

    def ready(self):
        if not self.sessions[-1]:
            self.client.subscribe("will/#", 1)

    def on_message(self, _client, _data, message):
        self.wills[message.topic] = self.wills.get(message.topic, 0) + 1


class Fleet:
    def __init__(self, ports):
        self.ports = ports
        self.roamers = [RoamingClient(number, ports[number % len(ports)]) for number in range(ROAMING_CLIENTS)]
        self.publishers = [Publisher(port) for port in ports]
        self.will_clients = [
            Member(f"mortal-{port}-{number}", port, False, f"will/{port}/{number}")
            for port in ports
            for number in range(WILL_CLIENTS_PER_PORT)
        ]
        self.watcher = Watcher(ports[0])
        self.members = [*self.roamers, *self.publishers, *self.will_clients, self.watcher]
        self.left_behind = set()
        self.is_ready = False
        self.last_tick = 0
        for member in self.members:
            member.connect()

    def poll(self):
        """Runs one event loop iteration: socket I/O, keep-alives and reconnects."""
        by_socket = {member.client.socket(): member for member in self.members if member.client.socket()}
        writing = [socket for socket, member in by_socket.items() if member.client.want_write()]
        readable, writable, _ = select.select(list(by_socket), writing, [], 0.02)
        for socket in readable:
            by_socket[socket].client.loop_read(100)
        for socket in writable:
            by_socket[socket].client.loop_write()
        if time.monotonic() - self.last_tick > 0.2:
            self.last_tick = time.monotonic()
            for member in self.members:
                member.client.loop_misc()
                if member.is_disconnected and not member.is_stopped:
                    member.connect()

    def run(self, is_done, timeout=TIMEOUT_SECONDS):
        deadline = time.monotonic() + timeout
        while not is_done() and time.monotonic() < deadline:
            for publisher in self.publishers if self.is_ready else []:
                publisher.publish()
            self.poll()

    def move_to_next_port(self, member):
        """Reconnects to the next port without sending DISCONNECT."""
        member.port = self.ports[(self.ports.index(member.port) + 1) % len(self.ports)]
        count = len(member.sessions)
        member.connect()
        return count

    def roam(self, count):
        for _ in range(count):
            for at in range(0, ROAMING_CLIENTS, 10):
                batch = self.roamers[at : at + 10]
                before = [self.move_to_next_port(roamer) for roamer in batch]
                self.await_new_sessions(batch, before)

    def await_new_sessions(self, clients: list, before: list[int]) -> None:
        self.run(lambda: all(len(it.sessions) > count for it, count in zip(clients, before, strict=True)))

    def remove_node(self, port, is_killed):
        affected = [member for member in self.members if member.port == port]
        self.ports = [other for other in self.ports if other != port]
        for at, member in enumerate(affected):
            # Only the killed node knew which messages it had received, so a retransmission could cause duplicates. Its
            # publisher therefore does not reconnect.
            member.is_stopped |= member in self.will_clients or is_killed and member in self.publishers
            member.port = self.ports[at % len(self.ports)]
            if is_killed and member in self.roamers:
                self.left_behind.add(member)
        reconnecting = [member for member in affected if not member.is_stopped]
        before = [len(member.sessions) for member in reconnecting]
        self.await_new_sessions(reconnecting, before)

    def check(self):
        for publisher in self.publishers:
            publisher.is_stopped = True
        self.run(lambda: not any(client.in_flight for client in self.publishers if not client.is_disconnected))
        acknowledged = [payload for publisher in self.publishers for payload in publisher.acknowledged]

        def missing():
            by_number = {str(roamer.number): roamer for roamer in self.roamers}
            wanted = ((payload, by_number[payload.split()[2]]) for payload in acknowledged)
            return [payload for payload, client in wanted if client not in self.left_behind and payload not in client.received]

        self.run(lambda: not missing())
        counts = [item for roamer in self.roamers for item in roamer.received.items()]
        return {
            "acknowledged": len(acknowledged),
            "lacking": len(missing()),
            "twice": sum(1 for payload, count in counts if payload.endswith(" 2") and count > 1),
            "without_session": sum(1 for roamer in self.roamers for is_present in roamer.sessions[1:] if not is_present),
            "sessions": sum(len(roamer.sessions) for roamer in self.roamers),
        }


def report(**fields):
    print(json.dumps(fields), flush=True)


def main():
    fleet = Fleet([int(port) for port in sys.argv[1:]])
    fleet.run(lambda: all(client.is_subscribed for client in fleet.roamers) and all(client.sessions for client in fleet.members))
    fleet.is_ready = True
    report(ready=sum(client.is_subscribed for client in fleet.roamers))
    while True:
        # Keep the clients running while waiting for a command.
        fleet.run(lambda: select.select([sys.stdin], [], [], 0)[0], 1)
        if not select.select([sys.stdin], [], [], 0)[0]:
            continue
        command = sys.stdin.readline().split()
        if not command:
            return
        if command[0] == "wander":
            fleet.roam(int(command[1]))
            report(sessions=sum(len(roamer.sessions) for roamer in fleet.roamers))
        elif command[0] in ("killed", "left"):
            fleet.remove_node(int(command[1]), command[0] == "killed")
            report(left_behind=len(fleet.left_behind))
        elif command[0] == "check":
            report(**fleet.check())
        elif command[0] == "wills":
            fleet.run(lambda: len(fleet.watcher.wills) >= WILL_CLIENTS_PER_PORT)
            # Wait briefly for duplicate or unexpected will messages.
            fleet.run(lambda: False, 1)
            report(wills=len(fleet.watcher.wills), most=max(fleet.watcher.wills.values(), default=0))


main()
