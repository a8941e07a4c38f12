//! The default address of a node, on machines with and without IPv6.

use std::process::Command;

use test_kit::TimedCommand;
use tests::program;

use crate::namespaces::test_lock::TestLock;

/// The test script, which runs in its own namespace with the binary and a directory as arguments.
const SCRIPT: &str = r#"
set -eu
phalanx=$1; cd "$2"; umask 077
"$phalanx" secret generate > secret
ip link set lo up
ip link add v0 type veth peer name v1; ip link set v1 up; ip link set v0 up

listens_on() {
  expected=$1; shift
  "$phalanx" agent --cluster six --node c1 --secret-file secret --socket "$PWD/c1.sock" "$@" 2> log &
  agent=$!; trap 'kill -9 $agent' EXIT
  "$phalanx" status --wait 30s -o json --socket c1.sock | grep -F "\"listen\": \"$expected\"" || { cat log; exit 1; }
  kill -9 $agent; trap - EXIT; wait $agent || true
}

ip addr add fd78::1/64 dev v0 nodad
listens_on '[::]:7000'

ip addr add 10.9.0.2/24 dev v0
listens_on 0.0.0.0:7000
listens_on '[::]:7000' --discover '[fd78::1]:7000'

echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6
listens_on 0.0.0.0:7000 --discover '[fd78::2]:7000'
"#;

#[test]
#[ignore = "needs: network namespaces"]
fn node_listens_on_ipv6_only_if_it_needs_to_and_can() {
    if !std::path::Path::new("/proc/sys/net/ipv6").exists() {
        return println!("skipped: the kernel has no IPv6");
    }

    let _lock = TestLock::acquire();
    let directory = tempfile::tempdir().unwrap();
    let mut script = Command::new("unshare");
    script.args(["--net", "sh", "-c", SCRIPT, "sh"]).arg(program()).arg(directory.path());

    let output = script.timed_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
