//! Runs a function around every call of a node's services.

use axum::extract::Request;
use axum::response::IntoResponse;
use axum::routing::Route;
use tonic::service::Routes;
use tower::layer::layer_fn;
use tower::service_fn;

/// Gives each call to `handle`, which answers it or passes it to the route. A route is always
/// ready. Unlike axum's `from_fn`, this runs `handle` at once and does not box its future.
pub fn intercept<H, F, R>(routes: Routes, handle: H) -> Routes
where
    H: FnMut(Request, &mut Route) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Result<R, !>> + Send + 'static,
    R: IntoResponse + 'static,
{
    let layer = layer_fn(move |mut route: Route| {
        let mut handle = handle.clone();
        service_fn(move |request: Request| handle(request, &mut route))
    });
    Routes::from(routes.prepare().into_axum_router().layer(layer))
}
