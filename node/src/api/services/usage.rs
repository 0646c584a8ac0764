//! The service `detcdpb.Usage`, which etcd does not have: shows what fills the store, and which clients cause the load.
use std::time::Duration;

use detcd_core::{
    error::RequestError,
    mvcc::prefixes::{Grouping, Prefixes},
    proto::detcdpb::{MeasureRequest, Measurement},
    state_machine::auth::Action,
};
use prost::Message;
use tonic::{Status, body::Body};

use crate::api::{
    Api,
    grpc::{
        answer::Answer,
        status::status,
        unary::{self, Sending},
    },
};

impl Api {
    /// Answers a call of this service.
    pub async fn usage(&self, request: http::Request<Body>) -> http::Response<Body> {
        let answer = match request.uri().path().trim_start_matches("/detcdpb.Usage/") {
            "Measure" => self.measure(request).await,
            method => Err(Status::unimplemented(format!("unknown method {method} for service detcdpb.Usage"))),
        };
        answer.map_or_else(Status::into_http, unary::respond)
    }

    async fn measure(&self, request: http::Request<Body>) -> Result<Sending, Status> {
        let (who, _, MeasureRequest { depth, separator, duration_ms }) = self.receive(request).await?;
        let separator = u8::try_from(separator).map_err(|_| Status::invalid_argument("the separator is not a byte"))?;
        let grouping = Grouping { separator, depth: depth as usize };
        let view = self.gate.serializable_view(&who, Action::Administer).await.map_err(status)?;
        let permit = self.long_reads.acquire(1).await;
        let adding = permit.run(&*self.host.threads, move || Prefixes::of(&view.store, grouping).finish());
        let prefixes = adding.await.ok_or_else(|| status(RequestError::Stopped))?;
        let time = Duration::from_millis(duration_ms.into());
        let requests = self.load_meter.measure(grouping, &*self.host.clock, time).await;
        let busy =
            || Status::failed_precondition("another client is measuring the load of this member; try again later");
        self.send(Answer::encoded(Measurement { prefixes, requests: requests.ok_or_else(busy)? }.encode_to_vec())).await
    }
}
