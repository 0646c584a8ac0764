//! The kubelet's HTTPS server, to which the API server passes the requests for logs and for `exec`.
mod exec;
mod logs;
mod spdy;

use std::{convert::Infallible, future::poll_fn, rc::Rc};

use bytes::Bytes;
use detcd_world::executor;
use futures::{
    StreamExt,
    stream::{self, LocalBoxStream},
};
use http::{Request, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::{
    body::{Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio_rustls::TlsAcceptor;

use super::Kubelet;
use crate::{requests::Query, tls};

pub const PORT: u16 = 10_250;

type Body = LocalBoxStream<'static, Bytes>;

pub async fn serve(kubelet: Rc<Kubelet>) {
    let listener = kubelet.node.net.listen_on(PORT).expect("only the kubelet listens on its machine");
    while let Ok(stream) = poll_fn(|cx| listener.poll_accept(cx)).await {
        let kubelet = kubelet.clone();
        executor::spawn(async move {
            let stream = TlsAcceptor::from(tls::SERVER.clone()).accept(stream).await.ok()?;
            let service = service_fn(|request| {
                let response = answer(&kubelet, request).unwrap_or_else(refusal);
                let response = response.map(|body| StreamBody::new(body.map(Frame::data).map(Ok::<_, Infallible>)));
                async { Ok::<_, Infallible>(response) }
            });
            // The header with the date would come from the real clock.
            let connection =
                http1::Builder::new().auto_date_header(false).serve_connection(TokioIo::new(stream), service);
            connection.with_upgrades().await.ok()
        });
    }
}

fn refusal(why: String) -> Response<Body> {
    let mut response = Response::new(stream::iter([why.into()]).boxed_local());
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response
}

fn answer(kubelet: &Kubelet, request: Request<Incoming>) -> Result<Response<Body>, String> {
    let uri = request.uri().clone();
    let query = Query::new(uri.query().unwrap_or_default());
    let ["", action @ ("containerLogs" | "exec"), namespace, pod, name] = Vec::from_iter(uri.path().split('/'))[..]
    else {
        return Err(format!("the simulated kubelet serves only logs and exec, and not {}", uri.path()));
    };
    let found = kubelet.pods.borrow().get(&format!("{namespace}/{pod}")).cloned();
    let found = found.ok_or(format!("pod {pod:?} does not exist"))?;
    let found = found.borrow();
    let container = found.containers.iter().find(|container| container.spec(&found.object)["name"] == name);
    let container = container.ok_or(format!("container {name:?} not found in pod {pod:?}"))?;
    if action == "exec" {
        return match container.handlers() {
            Some(handlers) => exec::upgrade(request, query, handlers.started.clone())
                .map(|it| it.map(|()| stream::empty().boxed_local())),
            None if container.is_running() => Err(format!("no program has for_image = {:?}", container.state.image)),
            None => Err(format!("container not found ({name:?})")),
        };
    }
    // While a container waits for its restart, its last start also counts as the previous one.
    let is_previous = query.is_on("previous") && container.state.obstacle.is_none();
    let log = container.logs[usize::from(is_previous)].clone().ok_or_else(|| match is_previous {
        true => format!("previous terminated container {name:?} in pod {pod:?} not found"),
        false => format!("container {name:?} in pod {pod:?} is waiting to start"),
    })?;
    Ok(Response::new(logs::read(log, &query, kubelet.node.now())))
}
