//! Operator connections over the network. Only a client that authenticates with the cluster secret gets a
//! stream.

use bytes::Bytes;
use phalanx::{Address, Operator, OperatorError, Secret, SystemEntropy};
use tests::{Cluster, soon};

#[tokio::test(flavor = "multi_thread")]
async fn operator_exchanges_messages_without_becoming_a_member() {
    let cluster = Cluster::start(&["athens", "sparta"], &[]).await;
    let athens = cluster.control("athens");
    let listener = athens.operators();
    let echo = tokio::spawn(async move {
        let mut stream = listener.accept().await.unwrap();
        while let Ok(Some(message)) = stream.recv().await {
            stream.send(message).await.unwrap();
        }
        stream.finish();
        stream.peer().node.clone()
    });
    let unreachable = Address::from(std::net::SocketAddr::from(([127, 0, 0, 1], 1)));
    let addresses = [unreachable, athens.local_addr().into()];
    let operator = Operator::connect(tests::CLUSTER_NAME, &cluster.secret, &addresses).await.unwrap();
    assert_eq!(operator.peer().node.as_str(), "athens", "the first reachable address should be used");
    let mut stream = operator.open().await.unwrap();
    for message in [&b"status"[..], b"", &[7; 1 << 20]] {
        stream.send(Bytes::copy_from_slice(message)).await.unwrap();
        assert_eq!(soon("the echo arrives", stream.recv()).await.unwrap().unwrap(), message);
    }
    let view = athens.cluster().borrow().clone();
    assert_eq!(view.members.len(), 2, "an operator should not be a member");
    stream.finish();
    assert_eq!(soon("the stream ends", stream.recv()).await.unwrap(), None);
    let name = soon("the control node sees the stream end", echo).await.unwrap();
    assert!(
        athens.workers().await.iter().all(|worker| worker.worker != name),
        "an operator should not be a worker"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_is_refused_without_secret_or_listener() {
    let cluster = Cluster::start(&["athens"], &["camera"]).await;
    let connect = async |name: &str, secret: &Secret, to: std::net::SocketAddr| {
        Operator::connect(name, secret, &[to.into()]).await
    };
    let (athens, other) = (cluster.control("athens"), Secret::generate(&SystemEntropy::new()));
    let refused = |outcome: Result<Operator, OperatorError>| outcome.err().unwrap().to_string();
    let wrong_secret = refused(connect(tests::CLUSTER_NAME, &other, athens.local_addr()).await);
    assert!(wrong_secret.contains("secret"), "{wrong_secret}");
    let wrong_cluster = refused(connect("video", &cluster.secret, athens.local_addr()).await);
    assert!(
        wrong_cluster.contains("video") && wrong_cluster.contains(tests::CLUSTER_NAME),
        "{wrong_cluster}"
    );
    let worker = cluster.worker("camera").local_addr();
    let not_a_control_node = refused(connect(tests::CLUSTER_NAME, &cluster.secret, worker).await);
    assert!(not_a_control_node.contains("control node"), "{not_a_control_node}");
    assert!(matches!(
        Operator::connect(tests::CLUSTER_NAME, &cluster.secret, &[]).await,
        Err(OperatorError::NoAddress)
    ));
    // This application does not listen for operators. The refusal comes either on connecting or on the first
    // stream.
    let refused = match connect(tests::CLUSTER_NAME, &cluster.secret, athens.local_addr()).await {
        Err(refused) => refused.to_string(),
        Ok(operator) => {
            let request = async {
                let mut stream = operator.open().await?;
                stream.recv().await
            };
            soon("the stream is refused", request).await.unwrap_err().to_string()
        }
    };
    assert!(refused.contains("does not accept operator connections"), "{refused}");
}
