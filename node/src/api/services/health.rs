//! The service `grpc.health.v1`. As in etcd, the server as a whole is healthy while it runs, and no other service name
//! is known.
use futures::{StreamExt, stream};
use tonic::{Request, Response, Status, async_trait};

use crate::{
    api::{Api, grpc::status},
    proto::health::{
        HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
        health_check_response::ServingStatus, health_server::Health,
    },
};

#[async_trait]
impl Health for Api {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        match request.into_inner().service.as_str() {
            "" => Ok(Response::new(HealthCheckResponse { status: ServingStatus::Serving as i32 })),
            _ => Err(Status::not_found("unknown service")),
        }
    }

    async fn list(&self, _: Request<HealthListRequest>) -> Result<Response<HealthListResponse>, Status> {
        let serving = HealthCheckResponse { status: ServingStatus::Serving as i32 };
        Ok(Response::new(HealthListResponse { statuses: [(String::new(), serving)].into() }))
    }

    type WatchStream = stream::BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let interruption = self.interruption(request.metadata());
        let known = request.into_inner().service.is_empty();
        let serving = if known { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
        let first = stream::iter([Ok(HealthCheckResponse { status: serving as i32 })]);
        let end = stream::once(async { Err(status::status(interruption.await)) });
        Ok(Response::new(first.chain(end).boxed()))
    }
}
