//! A control node that detects its advertised address, on a machine whose network comes up late and then
//! changes.

use std::process::Command;

use test_kit::TimedCommand;
use tests::program;

use crate::namespaces::test_lock::TestLock;

/// The test script, which runs in its own namespace with the binary and a directory as arguments. It exits
/// with 0 if the node advertises each new address.
const SCRIPT: &str = r#"
set -eu
cd "$2"; umask 077
"$1" secret generate > secret
ip link set lo up
"$1" agent --cluster late --node c1 --secret-file secret --listen 0.0.0.0:7000 --socket "$2/c1.sock" 2> log &
agent=$!; trap 'kill -9 $agent' EXIT
reached_at() {
  for _ in $(seq 300); do
    if "$1" status -o json --socket c1.sock 2> /dev/null | grep -q "phalanx://$2:7000"; then return 0; fi
    sleep 0.1
  done
  echo "never at $2"; cat log; exit 1
}
reached_at "$1" 127.0.0.1
ip link add v0 type veth peer name v1; ip link set v1 up
ip addr add 10.9.0.2/24 dev v0; ip link set v0 up
reached_at "$1" 10.9.0.2
ip addr add 10.8.0.2/24 dev v0
ip addr del 10.9.0.2/24 dev v0
reached_at "$1" 10.8.0.2
"#;

#[test]
#[ignore = "needs: network namespaces"]
fn control_node_advertises_addresses_assigned_after_startup() {
    let _lock = TestLock::acquire();
    let directory = tempfile::tempdir().unwrap();
    let mut script = Command::new("unshare");
    script.args(["--net", "sh", "-c", SCRIPT, "sh"]).arg(program()).arg(directory.path());
    let output = script.timed_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
