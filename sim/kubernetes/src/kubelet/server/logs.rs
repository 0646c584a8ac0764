//! Sends the log of a container, with the parameters of `PodLogOptions`.
use std::{cell::RefCell, rc::Rc, time::Duration};

use bytes::Bytes;
use detcd_world::executor;
use futures::{
    StreamExt,
    stream::{self, LocalBoxStream},
};
use jiff::Timestamp;

use crate::{client::TICK, kubelet::log::Log, requests::Query};

struct Reader {
    log: Rc<RefCell<Log>>,
    next_line: usize,
    since: Duration,
    bytes_left: usize,
    has_timestamps: bool,
    follows: bool,
}

pub fn read(log: Rc<RefCell<Log>>, query: &Query, now: Duration) -> LocalBoxStream<'static, Bytes> {
    let number = |name| query.first(name)?.parse::<usize>().ok();
    let since_time = || Some(query.first("sinceTime")?.parse::<Timestamp>().ok()?.as_second().max(0) as u64);
    let since = number("sinceSeconds").map(|seconds| now.saturating_sub(Duration::from_secs(seconds as u64)));
    let reader = Reader {
        next_line: number("tailLines").map_or(0, |lines| log.borrow().end().saturating_sub(lines)),
        log,
        since: since.or_else(|| since_time().map(Duration::from_secs)).unwrap_or_default(),
        bytes_left: number("limitBytes").unwrap_or(usize::MAX),
        has_timestamps: query.is_on("timestamps"),
        follows: query.is_on("follow"),
    };
    stream::unfold(reader, async |mut reader| Some((reader.next().await?, reader))).boxed_local()
}

impl Reader {
    async fn next(&mut self) -> Option<Bytes> {
        while self.bytes_left > 0 {
            let mut bytes = self.take_lines();
            bytes.truncate(self.bytes_left);
            let goes_on = self.follows && !self.log.borrow().is_complete;
            self.bytes_left = if goes_on { self.bytes_left - bytes.len() } else { 0 };
            if !bytes.is_empty() {
                return Some(bytes.into());
            }
            executor::sleep(TICK).await;
        }
        None
    }

    fn take_lines(&mut self) -> Vec<u8> {
        let log = self.log.borrow();
        let mut bytes = Vec::new();
        for (at, line) in log.lines_from(self.next_line).filter(|(at, _)| *at >= self.since) {
            if self.has_timestamps {
                bytes.extend(
                    format!("{:.9} ", Timestamp::from_nanosecond(at.as_nanos() as i128).unwrap_or_default()).bytes(),
                );
            }
            bytes.extend(line);
        }
        self.next_line = log.end();
        bytes
    }
}
