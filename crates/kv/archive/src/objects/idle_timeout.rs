//! The idle timeout of requests to an object store: how long one may make no progress. A timeout
//! for the whole request would fail large files on a slow link, however often they are sent.
//!
//! | phase | ends |
//! |---|---|
//! | sending | when the peer takes no byte for 30 s: reqwest sets `TCP_USER_TIMEOUT` on Linux |
//! | the answer to an upload | after the idle timeout, plus the time of the upload at a very low rate |
//! | any other answer | when no byte arrives within the idle timeout |
//!
//! The client cannot see when an upload has left the buffers of the kernel and of proxies, so the
//! wait for its answer cannot count from then.

use std::time::Duration;

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};

/// Half of what each of eight uploads gets on a link of 1 Mbit/s.
const SLOWEST_BYTES_PER_S: f64 = 8_192.0;

/// How long a request may make no progress.
#[derive(Debug)]
pub(super) struct IdleTimeout(pub Duration);

impl HttpConnector for IdleTimeout {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let (connector, unlimited) = (
            ReqwestConnector::default(),
            options.clone().with_timeout_disabled(),
        );
        Ok(HttpClient::new(Clients {
            uploads: connector.connect(&unlimited)?,
            others: connector.connect(&unlimited.with_read_timeout(self.0))?,
            idle_timeout: self.0,
        }))
    }
}

#[derive(Debug)]
struct Clients {
    /// Without a read timeout, which would also run while the request is sent.
    uploads: HttpClient,
    others: HttpClient,
    idle_timeout: Duration,
}

#[tonic::async_trait]
impl HttpService for Clients {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length();
        if bytes == 0 {
            return self.others.execute(request).await;
        }
        let answer = async {
            let (head, body) = self.uploads.execute(request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, body.bytes().await?.into()))
        };
        let limit = self.idle_timeout + Duration::from_secs_f64(bytes as f64 / SLOWEST_BYTES_PER_S);
        let answer = tokio::time::timeout(limit, answer).await;
        answer.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3Builder;
    use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::sleep;

    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
    /// A slow transfer has so many pieces, and lasts longer than the idle timeout.
    const PIECES: u32 = 30;
    const PIECE: [u8; 16_384] = [7; _];
    const BYTES: usize = PIECE.len() * PIECES as usize;

    /// Answers one request slowly. It stops in the middle for files whose name begins with `stuck`.
    async fn answer(stream: TcpStream) {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.unwrap();
        }
        let is_put = head.starts_with("PUT");
        let length = if is_put { 0 } else { BYTES };
        let ok = format!(
            "HTTP/1.1 200 OK\r\nConnection: close\r\nETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
             Content-Length: {length}\r\n\r\n"
        );
        if !is_put {
            stream.write_all(ok.as_bytes()).await.unwrap();
        }
        for _ in 0..PIECES {
            if head.contains("/stuck") {
                return std::future::pending().await;
            }
            match is_put {
                true => _ = stream.read_exact(&mut PIECE.clone()).await.unwrap(),
                false => stream.write_all(&PIECE).await.unwrap(),
            }
            sleep(IDLE_TIMEOUT * 3 / 2 / PIECES).await;
        }
        if is_put {
            stream.write_all(ok.as_bytes()).await.unwrap();
        }
    }

    async fn slow_store() -> impl ObjectStore {
        let _ = (*meridian_tls::provider()).clone().install_default();
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", socket.local_addr().unwrap());
        tokio::spawn(async move {
            loop {
                tokio::spawn(answer(socket.accept().await.unwrap().0));
            }
        });
        let options = ClientOptions::new()
            .with_allow_http(true)
            .with_timeout(IDLE_TIMEOUT);
        AmazonS3Builder::new()
            .with_client_options(
                options.with_config(object_store::ClientConfigKey::NoSystemCertificates, "true"),
            )
            .with_endpoint(endpoint)
            .with_bucket_name("bucket")
            .with_access_key_id("id")
            .with_secret_access_key("secret")
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            })
            .with_http_connector(IdleTimeout(IDLE_TIMEOUT))
            .build()
            .unwrap()
    }

    #[tokio::test]
    async fn slow_transfers_end_and_stuck_ones_fail() {
        let store = slow_store().await;
        let get = async |name: &str| store.get(&name.into()).await?.bytes().await;
        let put = async |name: &str, bytes| store.put(&name.into(), vec![7_u8; bytes].into()).await;
        let (read, written, not_read, not_written) =
            tokio::join!(get("slow"), put("slow", BYTES), get("stuck"), put("stuck", 100));
        assert_eq!(read.unwrap().len(), BYTES);
        written.unwrap();
        assert!(not_read.is_err() && not_written.is_err());
    }
}
