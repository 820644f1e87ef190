//! The RPCs that change the range map, and tell the balancer the load.

use meridian_rpc::internal::meta_server::Meta;
use meridian_rpc::internal::{ChangeRequest, ChangeResponse, LoadRequest, LoadResponse};
use meridian_types::StreamId;
use tonic::{Request, Response, Status};

use super::AdjudicatorService;
use crate::map_change::{Change, MapChangeRequest};
use crate::request::Question;

#[tonic::async_trait]
impl Meta for AdjudicatorService {
    async fn change(&self, request: Request<ChangeRequest>) -> Result<Response<ChangeResponse>, Status> {
        let request = request.into_inner();
        let known_version = request.known_version;
        let change = MapChangeRequest {
            change: Change::from_wire(request)?,
            known_version,
        };
        if let Change::Split(key) | Change::Merge(key) = &change.change {
            let grace_end = self.ctx.young_ranges.lock().grace_end(key);
            if let Some(end) = grace_end {
                tokio::time::sleep_until(end).await;
            }
        }
        let handle = self.stream(StreamId::META.0)?;
        let answer = self.ask(&handle, |reply| Question::Change(change, reply)).await?;
        // Version 0: there was no answer, and it is not known whether the map has changed.
        Ok(Response::new(answer.unwrap_or_default()))
    }

    async fn load(&self, _: Request<LoadRequest>) -> Result<Response<LoadResponse>, Status> {
        let streams = self.registry.streams();
        Ok(Response::new(LoadResponse {
            region: self.ctx.env.region.clone(),
            streams: streams
                .iter()
                .filter_map(|(_, stream)| stream.meter.load())
                .collect(),
        }))
    }
}
