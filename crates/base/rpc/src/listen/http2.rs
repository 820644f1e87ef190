//! Speaks HTTP/2 on one accepted connection. The server of tonic would do the same, but its tasks
//! cannot be [carried](crate::carry).

use std::pin::pin;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Status, TimeoutExpired};
use tower::ServiceExt;

use super::ConnectionPolicy;
use super::calls::{CountedBody, OpenCall};
use super::connection::{Accepted, Connection};
use super::ping_timer::PingTimer;
use crate::carry::Executor;
use crate::dormant::Dormant;
use crate::network::{CONNECTION_WINDOW_BYTES, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, STREAM_WINDOW_BYTES};

/// The limit on concurrent calls and streams of one connection.
const MAX_CONCURRENT_STREAMS: u32 = 4_096;
/// Most calls on one connection that were cancelled before this node looked at them. With one more,
/// HTTP/2 closes the connection and all other calls on it. A client may therefore cancel everything
/// that it may have open at once.
const MAX_CANCELLED_UNSEEN: usize = MAX_CONCURRENT_STREAMS as usize;

/// Serves calls until the connection ends. After `max_age` or `shutdown`, the client is told to
/// begin no more of them. A node is told only at `shutdown`.
pub(super) async fn serve<T>(
    accepted: Accepted<T>,
    routes: Routes,
    ConnectionPolicy { max_age, activity }: ConnectionPolicy,
    shutdown: CancellationToken,
) where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let connection = accepted.connection.clone();
    let own = connection.clone();
    let service = service_fn(move |request| call(routes.clone(), own.clone(), request));
    let served = Builder::new(Executor)
        .timer(PingTimer(activity))
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .max_pending_accept_reset_streams(MAX_CANCELLED_UNSEEN)
        // As in `network::tuned`: frames that still arrive for cancelled calls close nothing.
        .max_local_error_reset_streams(None)
        .serve_connection(TokioIo::new(accepted), service);
    let mut served = pin!(served);
    let is_due = async {
        if let Some(age) = max_age {
            sleep(age).await;
            if !connection.is_of_node() {
                return;
            }
        }
        std::future::pending().await
    };
    let ended = tokio::select! {
        biased;
        ended = &mut served => ended,
        _ = Dormant::new(shutdown.run_until_cancelled(is_due)) => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(?error, "a connection broke");
    }
}

/// Starts a call. It is given up if its answer does not begin within the caller's timeout.
fn call(
    routes: Routes,
    connection: Connection,
    mut request: Request<Incoming>,
) -> impl Future<Output = Result<Response<CountedBody>, !>> {
    let open = OpenCall::new(connection.clone());
    connection.note_caller(request.headers());
    request.extensions_mut().insert(connection);
    let limit = crate::timeout::of_call(request.headers());
    let answer = routes.oneshot(request.map(Body::new));
    async move {
        let expired = |_| Ok(Status::from_error(Box::new(TimeoutExpired(()))).into_http());
        let response = match limit {
            Some(limit) => timeout(limit, answer).await.unwrap_or_else(expired)?,
            None => answer.await?,
        };
        Ok(response.map(|body| open.until_end_of(body)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::task::{Context, Poll};
    use std::time::Duration;

    use futures::future::BoxFuture;
    use futures::{FutureExt, StreamExt, stream};
    use hyper::client::conn::http2::{SendRequest, handshake};
    use tokio::io::AsyncWriteExt;
    use tokio::task::JoinHandle;
    use tokio::time::Instant;
    use tonic::Code;
    use tonic::server::NamedService;
    use tonic::transport::Endpoint;

    use super::*;
    use crate::activity::Activity;
    use crate::listen::{Io, Listener, Remote, serve_with};
    use crate::network::{Connect, again_if_unsent, channel_over};

    const ANSWER_AFTER: Duration = Duration::from_secs(3);

    /// Answers every call after a while.
    #[derive(Clone)]
    struct Slow;

    impl NamedService for Slow {
        const NAME: &'static str = "Slow";
    }

    impl tower::Service<Request<Body>> for Slow {
        type Response = Response<Body>;
        type Error = !;
        type Future = BoxFuture<'static, Result<Response<Body>, !>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            sleep(ANSWER_AFTER)
                .map(|()| Ok(Status::ok("").into_http()))
                .boxed()
        }
    }

    /// A client that, unlike tonic's, leaves timeouts to the server; and that server.
    async fn connect(
        max_age: Option<Duration>,
        shutdown: CancellationToken,
    ) -> (SendRequest<Body>, JoinHandle<std::io::Result<()>>) {
        let (near, far) = tokio::io::duplex(1 << 16);
        let incoming = stream::iter([Ok(Box::pin(far) as Io)]).chain(stream::pending());
        let listener = Listener::Incoming(incoming.boxed());
        let policy = ConnectionPolicy {
            max_age,
            activity: None,
        };
        let server = tokio::spawn(serve_with(listener, Routes::new(Slow), policy, shutdown));
        let (client, connection) = handshake(Executor, TokioIo::new(near)).await.unwrap();
        tokio::spawn(connection);
        (client, server)
    }

    async fn ask(client: &mut SendRequest<Body>, timeout: &str) -> hyper::Result<Code> {
        let request = Request::post("http://node/Slow/Call").header("grpc-timeout", timeout);
        let answer = client.send_request(request.body(Body::empty()).unwrap()).await?;
        Ok(Status::from_header_map(answer.headers()).unwrap().code())
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_is_given_up_at_the_timeout_of_its_caller() {
        let (mut client, _server) = connect(None, CancellationToken::new()).await;
        for (timeout, code, seconds) in [
            ("2S", Code::Cancelled, 2),
            ("4S", Code::Ok, 3),
            ("?", Code::Ok, 3),
        ] {
            let began = Instant::now();
            assert_eq!(ask(&mut client, timeout).await.unwrap(), code);
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_connection_ends_its_open_call_and_takes_no_more() {
        let (mut client, server) = connect(Some(ANSWER_AFTER / 2), CancellationToken::new()).await;
        assert_eq!(ask(&mut client, "1M").await.unwrap(), Code::Ok);
        assert!(ask(&mut client, "1M").await.is_err());
        assert!(!server.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_an_old_connection_does_not_send_is_repeated_on_a_new_one() {
        let connect: Connect = Box::new(|_| {
            let (near, far) = tokio::io::duplex(1 << 16);
            let policy = ConnectionPolicy {
                max_age: Some(ANSWER_AFTER / 3),
                activity: None,
            };
            let accepted = Accepted::new(far, Remote::default(), None);
            tokio::spawn(serve(
                accepted,
                Routes::new(Slow),
                policy,
                CancellationToken::new(),
            ));
            std::future::ready(Ok(Box::pin(near) as Io)).boxed()
        });
        let channel = channel_over(&Endpoint::from_static("http://node"), connect);
        let calls = Cell::new(0);
        let ask = || {
            calls.set(calls.get() + 1);
            let request = Request::post("http://node/Slow/Call").body(Body::empty());
            let answer = channel.clone().oneshot(request.unwrap());
            answer.map(|answer| answer.map_err(|error| Status::from_error(error.into())))
        };
        let later = sleep(ANSWER_AFTER * 2 / 3).then(|()| again_if_unsent(ask));
        let (open, later) = tokio::join!(ask(), later);
        assert_eq!((open.is_ok(), later.is_ok(), calls.get()), (true, true, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_of_a_node_has_no_age_limit() {
        let (mut client, _server) = connect(Some(ANSWER_AFTER / 2), CancellationToken::new()).await;
        let request = Request::post("http://node/Slow/Call").header(crate::guard::NODE, "n2");
        client
            .send_request(request.body(Body::empty()).unwrap())
            .await
            .unwrap();
        assert_eq!(ask(&mut client, "1M").await.unwrap(), Code::Ok);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_close_with_a_server_that_is_dropped() {
        let (mut client, server) = connect(None, CancellationToken::new()).await;
        assert_eq!(ask(&mut client, "1M").await.unwrap(), Code::Ok);
        server.abort();
        sleep(ANSWER_AFTER).await;
        assert!(ask(&mut client, "1M").await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_stops_waits_for_open_calls() {
        let shutdown = CancellationToken::new();
        let (mut client, server) = connect(None, shutdown.clone()).await;
        let began = Instant::now();
        let stopped = async {
            sleep(ANSWER_AFTER / 3).await;
            shutdown.cancel();
            server.await.unwrap().unwrap();
            began.elapsed()
        };
        let (code, took) = tokio::join!(ask(&mut client, "1M"), stopped);
        assert_eq!(
            (code.unwrap(), took.as_secs()),
            (Code::Ok, ANSWER_AFTER.as_secs())
        );
    }

    /// The seconds until the server gives up a client that falls silent after its preface.
    async fn seconds_until_given_up(activity: &Activity) -> u64 {
        let (mut near, far) = tokio::io::duplex(1 << 16);
        near.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        let accepted = Accepted::new(far, Remote::default(), None);
        let policy = ConnectionPolicy {
            max_age: None,
            activity: Some(activity.clone()),
        };
        let began = Instant::now();
        serve(accepted, Routes::new(Slow), policy, CancellationToken::new()).await;
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn pings_rest_only_during_quiescence() {
        let activity = Activity::default();
        assert_eq!(seconds_until_given_up(&activity).await, 3);
        sleep(Duration::from_secs(10)).await;
        assert!((15..=30).contains(&seconds_until_given_up(&activity).await));
        let request = async {
            sleep(Duration::from_secs(5)).await;
            activity.note();
        };
        let (seconds, ()) = tokio::join!(seconds_until_given_up(&activity), request);
        assert_eq!(seconds, 5 + KEEP_ALIVE_TIMEOUT.as_secs());
    }
}
