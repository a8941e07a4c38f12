//! The cluster state is replicated over every kind of link.

use phalanx::{Control, MetricSeries, MetricValue, StateMode};
use tests::until;

use super::fixture::{Fixture, put};

/// Returns the sum of the series of a metric whose labels include all of `labels`.
async fn metric(control: &Control, name: &str, labels: &[&str]) -> f64 {
    let families = control.metrics().read().await;
    let series = families.iter().filter(|family| family.name == name).flat_map(|family| &family.series);
    let selected =
        series.filter(|series| labels.iter().all(|wanted| series.labels.iter().any(|label| label == wanted)));
    let number = |series: &MetricSeries| match series.value {
        MetricValue::Number(number) => number,
        _ => panic!("{name} is not a number"),
    };
    selected.map(number).sum()
}

/// Writes 5 MiB on one node, and checks that a second node has all of it after the first is gone.
async fn late_node_receives_large_state([early, late]: [&str; 2], transport: &str) {
    let mut fixture = Fixture::start(&[]).await;
    let first = fixture.launch(early, fixture.file_store(early).await, |builder| builder).await;
    let values: Vec<Vec<u8>> = (0..10).map(|number| vec![number; 512 << 10]).collect();
    for (number, value) in values.iter().enumerate() {
        put(&first, &format!("large/{number}"), value.clone()).await;
    }

    let second = fixture.launch(late, fixture.file_store(late).await, |builder| builder).await;
    second.connect(&format!("{};transport={transport}", first.local_addr())).await.unwrap();
    fixture.cluster.adopt_control(first);
    fixture.cluster.adopt_control(second);
    fixture.replicated(StateMode::SingleVoter, 1).await;
    put(fixture.control(late), "small", "through the leader").await;
    assert_eq!(metric(fixture.control(late), "phalanx_links", &[transport]).await, 1.0);

    fixture.crash(early);
    let state = fixture.control(late).state();
    let list = async || state.list("large/").await.map_err(|error| error.to_string());
    let entries = until("the late node takes over", list).await;
    assert!(entries.iter().map(|entry| &entry.value).eq(&values), "the values differ");
    fixture.assert_everywhere("small", "through the leader").await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_reaches_a_late_node_over_quic() {
    late_node_receives_large_state(["quic-a", "quic-b"], "quic").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_reaches_a_late_node_over_tls() {
    late_node_receives_large_state(["tls-a", "tls-b"], "tls").await;
}
