//! Records the host name behind each resolved IP address in the node's endpoint, whichever component does the
//! lookup.

use std::net::IpAddr;
use std::sync::Arc;

use phalanx_base::DnsName;
use phalanx_discovery::{BoxFuture, IpAnswers, NaptrRecord, RecordName, ResolveError, Resolver, SrvRecord};
use phalanx_transport::HostNames;

/// A resolver wrapper that records each name and its IP addresses in the endpoint's [`HostNames`].
pub(crate) struct RecordingResolver {
    inner: Arc<dyn Resolver>,
    names: HostNames,
}

impl RecordingResolver {
    pub(crate) fn new(inner: Arc<dyn Resolver>, names: HostNames) -> Arc<Self> {
        Arc::new(Self { inner, names })
    }
}

impl Resolver for RecordingResolver {
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move {
            let found = self.inner.resolve(name).await;
            found.iter().flatten().for_each(|ip| self.names.note(*ip, name));
            found
        })
    }

    fn addresses<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, IpAnswers> {
        Box::pin(async move {
            let found = self.inner.addresses(name).await;
            found.v4.iter().flatten().for_each(|ip| self.names.note((*ip).into(), name));
            found.v6.iter().flatten().for_each(|ip| self.names.note((*ip).into(), name));
            found
        })
    }

    fn srv<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<SrvRecord>, ResolveError>> {
        self.inner.srv(owner)
    }

    fn naptr<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<NaptrRecord>, ResolveError>> {
        self.inner.naptr(owner)
    }

    fn is_local(&self, name: &DnsName) -> bool {
        self.inner.is_local(name)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;
    use std::sync::Mutex;
    use std::time::Duration;

    use phalanx_base::NodeStatus;
    use phalanx_discovery::StaticPeers;
    use phalanx_transport::{Connecting, FindingProxy, Network, Tcp, TcpListener, TokioNetwork, UdpSocket};
    use tokio::time::timeout;

    use super::*;
    use crate::Environment;
    use crate::testing::{control, secret, setup, wait_for, worker};

    /// The real network, but it records the host name of each web proxy lookup.
    #[derive(Clone, Default)]
    struct RecordingNetwork(Arc<Mutex<Vec<Option<String>>>>);

    impl Network for RecordingNetwork {
        fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
            TokioNetwork.bind(listen)
        }

        fn tcp(&self) -> Option<Arc<dyn Tcp>> {
            Some(Arc::new(self.clone()))
        }
    }

    impl Tcp for RecordingNetwork {
        fn listen(&self, listen: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
            TokioNetwork.tcp().expect("the tokio network supports TCP").listen(listen)
        }

        fn connect(&self, from: IpAddr, address: SocketAddr) -> Connecting {
            TokioNetwork.tcp().expect("the tokio network supports TCP").connect(from, address)
        }

        fn web_proxy(&self, name: Option<&str>, _: SocketAddr) -> FindingProxy {
            self.0.lock().unwrap().push(name.map(str::to_owned));
            Box::pin(std::future::ready(Ok(None)))
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn peer_given_by_name_is_dialled_by_name() {
        let secret = secret();
        let control = control(setup(&secret, "c")).await;
        let address = format!("localhost:{};transport=wss", control.endpoint.local_addr().port());
        let network = RecordingNetwork::default();
        let environment = Environment { network: Arc::new(network.clone()), ..Environment::real().unwrap() };
        let mut setup = setup(secret.worker_credential(), "w");
        setup.discover(address.parse::<StaticPeers>().unwrap());
        setup.environment = Some(environment);
        let worker = worker(setup).await;
        timeout(Duration::from_secs(60), wait_for(&worker, NodeStatus::Ready))
            .await
            .expect("the worker finds an owner");
        assert_eq!(network.0.lock().unwrap().first(), Some(&Some("localhost".to_owned())));
        worker.shutdown().await;
        control.shutdown().await;
    }
}
