//! Logs in with a password, and adds the token to each call.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response};
use meridian_rpc::KvError;
use meridian_rpc::network::again_if_unsent;
use meridian_rpc::v1::LoginRequest;
use meridian_rpc::v1::access_client::AccessClient;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::Service;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A user with a password, and the current token.
pub(crate) struct Login {
    user: String,
    password: String,
    token: Mutex<Option<Token>>,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

#[derive(Clone)]
struct Token {
    header: HeaderValue,
    /// Before it expires.
    renew: Instant,
}

impl Login {
    pub(crate) fn new(user: String, password: String) -> Self {
        Self {
            user,
            password,
            token: Mutex::default(),
        }
    }

    /// The header with a valid token. Logs in if there is none.
    ///
    /// The second value tells whether the token is new.
    async fn header(&self, channel: &Channel) -> Result<(HeaderValue, bool), Status> {
        let mut token = self.token.lock().await;
        if let Some(token) = token.as_ref().filter(|token| Instant::now() < token.renew) {
            return Ok((token.header.clone(), false));
        }
        let login = again_if_unsent(|| {
            let request = LoginRequest {
                user: self.user.clone(),
                password: self.password.clone(),
            };
            let mut client = AccessClient::new(channel.clone());
            async move { client.login(request).await }
        });
        let answer = timeout(LOGIN_TIMEOUT, login).await;
        let answer = answer.map_err(|_| Status::from(KvError::unavailable("the login got no answer")))?;
        let answer = answer.map_err(|status| match status.code() {
            Code::Unimplemented => {
                KvError::invalid("this cluster has no users: leave out user and password").into()
            }
            _ => status,
        })?;
        let answer = answer.into_inner();
        let mut header = HeaderValue::from_str(&format!("Bearer {}", answer.token))
            .map_err(|_| Status::internal("the server's token does not fit into a header"))?;
        header.set_sensitive(true);
        let renew = Instant::now() + Duration::from_millis(answer.valid_ms) / 2;
        *token = Some(Token {
            header: header.clone(),
            renew,
        });
        Ok((header, true))
    }

    /// Forgets a token that the server has refused.
    async fn forget(&self, refused: &HeaderValue) {
        let mut token = self.token.lock().await;
        if token.as_ref().is_some_and(|token| token.header == refused) {
            *token = None;
        }
    }
}

/// A channel whose calls carry a token.
#[derive(Clone)]
pub(crate) struct LoggedIn {
    pub(crate) channel: Channel,
    pub(crate) login: Arc<Login>,
}

impl Service<Request<Body>> for LoggedIn {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // `call` waits until the channel is ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Self { mut channel, login } = self.clone();
        async move {
            let (token, is_new) = match login.header(&channel).await {
                Ok(token) => token,
                Err(status) => return Ok(status.into_http()),
            };
            request.headers_mut().insert(AUTHORIZATION, token.clone());
            std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
            let response = channel.call(request).await?;
            let status = Status::from_header_map(response.headers());
            if status.is_none_or(|status| status.code() != Code::Unauthenticated) {
                return Ok(response);
            }
            login.forget(&token).await;
            if is_new {
                return Ok(response);
            }
            // The cluster may only have replaced the key of its tokens, so the caller tries again.
            let error = KvError::unavailable("the login is not valid any more; logging in again");
            Ok(Status::from(error).into_http())
        }
        .boxed()
    }
}
