use std::future::pending;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use futures::stream;
use http::Request;
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use meridian_types::{ClusterId, NodeName};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::{Code, Status};
use tower::ServiceExt;
use uuid::Uuid;

use super::*;
use crate::carry::Executor;
use crate::network::links::{PROBE_PATH, Route};
use crate::network::{Dialer, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, tuned};
use crate::{Identity, LocalNodes};

const TICK: Duration = Duration::from_secs(15);

/// The link to a node that answers probes at once, and other calls never.
#[derive(Clone, Default)]
struct Link {
    is_cut: Arc<AtomicBool>,
    sent_bytes: Arc<AtomicUsize>,
}

impl Link {
    fn connector(&self) -> Connect {
        let link = self.clone();
        Box::new(move |_| {
            let (caller, near) = duplex(1 << 16);
            let (far, node) = duplex(1 << 16);
            tokio::spawn(link.clone().pass(near, far));
            let answer = |request: Request<Incoming>| async move {
                if request.uri().path() != PROBE_PATH {
                    pending::<()>().await;
                }
                Ok::<Response<Body>, !>(Status::ok("").into_http())
            };
            tokio::spawn(Builder::new(Executor).serve_connection(TokioIo::new(node), service_fn(answer)));
            std::future::ready(Ok(Box::pin(caller) as Io)).boxed()
        })
    }

    async fn pass(self, near: DuplexStream, far: DuplexStream) -> io::Result<()> {
        let ((mut from_near, mut to_near), (mut from_far, mut to_far)) = (split(near), split(far));
        tokio::spawn(async move { tokio::io::copy(&mut from_far, &mut to_near).await });
        let mut buffer = [0; 1 << 10];
        while let len @ 1.. = from_near.read(&mut buffer).await? {
            if self.is_cut.load(Ordering::Relaxed) {
                pending::<()>().await;
            }
            self.sent_bytes.fetch_add(len, Ordering::Relaxed);
            to_far.write_all(&buffer[..len]).await?;
        }
        Ok(())
    }

    fn network(&self) -> Network {
        let identity = Identity {
            cluster: ClusterId(Uuid::from_u128(1)),
            node: "a".into(),
            region: "north".to_owned(),
        };
        Network::new(&identity, LocalNodes::default(), Arc::new(self.clone()))
    }

    /// Cuts the link while a call is open on it, and returns how long that call goes on.
    async fn time_to_notice(&self, network: &Network, is_probed: bool, body: Body) -> Duration {
        assert!(call(network, PROBE_PATH, Body::empty()).await.unwrap());
        self.is_cut.store(true, Ordering::Relaxed);
        let began = Instant::now();
        let request = Request::post("/Node/Wait").body(body).unwrap();
        let open = network.transport(&"b".into()).oneshot(request);
        if is_probed {
            call(network, PROBE_PATH, Body::empty());
        }
        let status = match open.await {
            Ok(answer) => Status::from_header_map(answer.headers()).unwrap(),
            Err(error) => Status::from_error(error.into()),
        };
        assert_eq!(status.code(), Code::Unavailable, "{status}");
        began.elapsed()
    }
}

impl Dialer for Link {
    fn dial(&self, _: &NodeName) -> Option<Channel> {
        Some(channel_over(&endpoint(), self.connector()))
    }

    fn dial_probed(&self, _: &NodeName, silence: &Silence) -> Option<Channel> {
        Some(silence.channel(endpoint(), self.connector()))
    }
}

fn endpoint() -> Endpoint {
    tuned(Endpoint::from_static("http://b"))
}

/// Starts a call, whose result is whether it was answered.
fn call(network: &Network, path: &str, body: Body) -> JoinHandle<bool> {
    let request = Request::post(path).body(body).unwrap();
    let answer = network.transport(&"b".into()).send(&Route::Direct, request);
    tokio::spawn(answer.unwrap().map(|answer| answer.is_ok()))
}

#[tokio::test(start_paused = true)]
async fn a_probed_connection_carries_nothing_between_probes() {
    let link = Link::default();
    let network = with_probes(&link.network());
    let open = call(&network, "/Node/Wait", Body::empty());
    for _ in 0..8 {
        assert!(call(&network, PROBE_PATH, Body::empty()).await.unwrap());
        sleep(Duration::from_millis(10)).await;
        let before = link.sent_bytes.load(Ordering::Relaxed);
        sleep(TICK).await;
        assert_eq!(link.sent_bytes.load(Ordering::Relaxed), before);
    }
    assert!(!open.is_finished());
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_probe_breaks_the_connection_and_the_next_call_opens_another() {
    let link = Link::default();
    let network = with_probes(&link.network());
    let noticed = link.time_to_notice(&network, true, Body::empty()).await;
    assert_eq!(noticed, MAX_SILENCE);
    link.is_cut.store(false, Ordering::Relaxed);
    sleep(Duration::from_millis(10)).await;
    assert!(call(&network, PROBE_PATH, Body::empty()).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_probe_breaks_a_connection_whose_buffers_are_full() {
    let link = Link::default();
    let endless = stream::repeat_with(|| Ok::<_, Status>(Frame::data(Bytes::from_static(&[0; 1 << 10]))));
    let body = Body::new(StreamBody::new(endless));
    let noticed = link
        .time_to_notice(&with_probes(&link.network()), true, body)
        .await;
    assert_eq!(noticed, MAX_SILENCE);
}

#[tokio::test(start_paused = true)]
async fn pings_break_a_silent_connection_that_is_not_probed() {
    for (has_probes, interval) in [(false, KEEP_ALIVE_INTERVAL), (true, PING_INTERVAL)] {
        let link = Link::default();
        let network = link.network();
        let network = if has_probes {
            with_probes(&network)
        } else {
            network
        };
        let noticed = link.time_to_notice(&network, false, Body::empty()).await;
        assert_eq!(noticed.as_secs(), (interval + KEEP_ALIVE_TIMEOUT).as_secs());
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_that_was_paused_reads_the_answer_before_it_judges() {
    let (near, mut far) = duplex(16);
    let mut watched = Watched {
        io: Box::pin(near),
        silence: Silence::default(),
        deadline: None,
    };
    watched.silence.begin();
    assert!(watched.read_u8().now_or_never().is_none());
    tokio::time::advance(2 * MAX_SILENCE).await;
    assert!(watched.read_u8().now_or_never().is_none());
    far.write_u8(7).await.unwrap();
    assert_eq!(watched.read_u8().await.unwrap(), 7);
}
