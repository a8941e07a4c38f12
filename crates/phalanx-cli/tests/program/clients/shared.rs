//! Tests a shared subscription with clients on three agents, where one client stops reading and one agent is
//! killed.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use test_kit::{Process, free_port};

use crate::agents::{Agent, TestEnv, connect_tcp, eventually};
use crate::clients::{PYTHON, clients, control};

const GROUP: &str = "$share/press/orders/#";

/// An MQTT client process that writes each received message as a line to a file.
struct Consumer {
    _process: Process,
    output: PathBuf,
}

impl Consumer {
    fn start(env: &TestEnv, name: &str, program: &str, arguments: &[&str]) -> Self {
        let output = env.path(name);
        let mut command = Command::new(program);
        let process = Process::spawn(command.args(arguments).stdout(File::create(&output).unwrap())).unwrap();
        Self { _process: process, output }
    }

    fn mosquitto(env: &TestEnv, name: &str, port: u16) -> Self {
        let port = port.to_string();
        let args = ["-oL", "mosquitto_sub", "-p", &port, "-i", name, "-q", "1", "-t", GROUP];
        Self::start(env, name, "stdbuf", &args)
    }

    fn paho(env: &TestEnv, name: &str, port: u16) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/clients/worker.py");
        Self::start(env, name, PYTHON, &[script, &port.to_string(), name, GROUP])
    }

    fn received(&self) -> Vec<String> {
        fs::read_to_string(&self.output).unwrap().lines().map(str::to_owned).collect()
    }
}

/// Connects a client that joins the shared subscription and then stops reading.
fn stalled_client(port: u16) -> TcpStream {
    let mut stream = connect_tcp(("127.0.0.1", port));
    let name = [&[0, 5][..], b"idler"].concat();
    let connect = [&[0x10, 17, 0, 4][..], b"MQTT", &[4, 2, 0, 0], &name].concat();
    let filter = [&[0, GROUP.len() as u8], GROUP.as_bytes()].concat();
    let subscribe = [&[0x82, filter.len() as u8 + 3, 0, 1][..], &filter, &[1]].concat();
    stream.write_all(&[connect, subscribe].concat()).unwrap();
    let mut acks = [0; 9];
    stream.read_exact(&mut acks).unwrap();
    assert_eq!(acks, [0x20, 2, 0, 0, 0x90, 3, 0, 1, 1]);
    stream
}

/// Publishes each of `orders` as an MQTT message, and waits until all of them are acknowledged.
fn publish(port: u16, qos: &str, orders: &[String]) {
    let mut command = Command::new("mosquitto_pub");
    command.args(["-p", &port.to_string(), "-q", qos, "-t", "orders/1", "-l"]).stdin(Stdio::piped());
    let mut child = Process::spawn(&mut command).unwrap();
    writeln!(child.stdin.take().unwrap(), "{}", orders.join("\n")).unwrap();
    assert!(child.wait().unwrap().success());
}

/// Waits until the consumers have received `count` messages in total, and checks that there are no
/// duplicates.
fn wait_for_orders(consumers: &[Consumer], count: usize) {
    eventually("the consumers have received all orders", || {
        let mut done: Vec<String> = consumers.iter().flat_map(Consumer::received).collect();
        let total = done.len();
        done.sort();
        done.dedup();
        assert_eq!(done.len(), total, "no order may be delivered twice");
        (total == count).then_some(())
    });
}

#[test]
#[ignore = "needs: paho, mosquitto_sub"]
fn each_order_is_delivered_once_despite_a_stalled_client_and_a_killed_agent() {
    let env = TestEnv::new();
    let ports = [(); 3].map(|()| free_port());
    let names = ["control-1", "control-2", "control-3"];
    let agents: Vec<Agent> = names.iter().zip(ports).map(|(node, port)| control(&env, node, port)).collect();
    agents.iter().for_each(Agent::wait_until_ready);

    let stalled = stalled_client(ports[1]);
    let mut consumers = Vec::new();
    for (at, port) in ports.into_iter().enumerate() {
        consumers.push(Consumer::mosquitto(&env, &format!("mosquitto-{at}"), port));
        consumers.push(Consumer::paho(&env, &format!("paho-{at}"), port));
    }
    eventually("all clients are connected", || (clients(&agents[0]) == 7).then_some(()));
    let listed = agents[0].cli(&["topic", "ls"]).exits_with(0).out;
    assert!(listed.contains(GROUP), "{listed}");

    let orders: Vec<String> = (0..600).map(|number| format!("order {number}")).collect();
    for ((port, qos), orders) in ports.into_iter().zip(["1", "2", "1"]).zip(orders.chunks(200)) {
        publish(port, qos, orders);
    }
    // The messages that the stalled client has not acknowledged go to the other clients.
    drop(stalled);
    wait_for_orders(&consumers, 600);
    let shares: Vec<usize> = consumers.iter().map(|consumer| consumer.received().len()).collect();
    assert!(shares.iter().all(|share| *share > 30), "the load must be spread: {shares:?}");

    agents[2].signal(Signal::KILL);
    let late: Vec<String> = (0..60).map(|number| format!("late order {number}")).collect();
    publish(ports[0], "1", &late[..30]);
    publish(ports[1], "1", &late[30..]);
    wait_for_orders(&consumers, 660);
}
