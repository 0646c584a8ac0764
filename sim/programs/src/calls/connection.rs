//! A program's end of a connection. If the connection carries calls, all its bytes go through two valves.
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    mem::{self, MaybeUninit},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Buf;
use detcd_history::{ProgramEvent, Text};
use detcd_node::net::http2::frames::PREFACE;
use detcd_sim_core::faults::programs::RuleId;
use detcd_world::net::SimStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    Calls,
    forger::{Forger, Wire},
    grpc::{Cut, Grpc},
    http1::{Api, Http1},
    valve::{Cargo, Item, Valve, Way},
};

/// An item that has triggered a fault stands still for this long.
const TRIGGER_TIME: Duration = Duration::from_micros(100);
/// The most bytes that one write accepts.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// A connection whose calls and whose end are recorded.
pub struct Observed {
    stream: SimStream,
    calls: Calls,
    /// The name of the peer. `None` once the end of the connection has been recorded.
    peer: Option<Text>,
    traffic: Option<Box<Traffic>>,
}

/// The state of a connection that carries calls.
struct Traffic {
    number: u64,
    api: Api,
    /// The program's first bytes decide the protocol.
    protocol: Option<Protocol>,
    sent: Valve,
    received: Valve,
    forger: Forger,
    /// What the program knows, which is behind the protocol's state while items are held back.
    view: View,
    /// The rule at whose end the connection is reset.
    breaker: Option<RuleId>,
    /// The watches that were reported as behind, each with the rule that holds it back.
    behind: BTreeSet<(RuleId, Text)>,
    /// The time for which the last timer was set.
    timer: Duration,
    is_shutting_down: bool,
    has_peer_closed: bool,
}

enum Protocol {
    Grpc(Box<Grpc>),
    Http1(Box<Http1>),
}

#[derive(Default)]
struct View {
    /// The calls that have no answer yet, by their numbers.
    unanswered: BTreeSet<u64>,
    /// The number of watches of each key.
    watches: BTreeMap<Text, usize>,
}

impl Observed {
    pub(super) fn new(stream: SimStream, calls: Calls, peer: Text, api: Option<Api>) -> Observed {
        let traffic = api.map(|api| Traffic {
            number: calls.0.interceptor.next_number(),
            api,
            protocol: None,
            sent: Valve::default(),
            received: Valve::default(),
            forger: Forger::default(),
            view: View::default(),
            breaker: None,
            behind: BTreeSet::new(),
            timer: Duration::ZERO,
            is_shutting_down: false,
            has_peer_closed: false,
        });
        Observed { stream, calls, peer: Some(peer), traffic: traffic.map(Box::new) }
    }

    pub fn inner(&self) -> &SimStream {
        &self.stream
    }

    /// Returns `Ready` if a write would not block.
    pub fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.pump(cx) {
            Ok(()) if self.traffic.as_ref().is_some_and(|traffic| !traffic.sent.passed.is_empty()) => Poll::Pending,
            Ok(()) => self.stream.poll_writable(cx),
            Err(_) => Poll::Ready(()),
        }
    }

    /// See [`SimStream::poll_failure`].
    pub fn poll_failure(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let error = match self.pump(cx) {
            Ok(()) => ready!(self.stream.poll_failure(cx)),
            Err(error) => error,
        };
        Poll::Ready(self.has_failed(error))
    }

    /// Lets the items pass that nothing holds back any more, and sends what has passed.
    fn pump(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(traffic) = &mut self.traffic else { return Ok(()) };
        let interceptor = &self.calls.0.interceptor;
        interceptor.register(traffic.number, cx.waker());
        if traffic.breaker.is_some_and(|rule| !interceptor.is_active(rule)) {
            self.stream.set_resets_at_close(true);
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        traffic.pass(Way::Sent, &self.calls, cx);
        traffic.pass(Way::Received, &self.calls, cx);
        if traffic.add_forgeries() {
            traffic.pass(Way::Received, &self.calls, cx);
        }
        self.calls.0.unseen.lock().update(traffic.number, traffic.wire(), &traffic.received);
        traffic.find_breaker(&self.calls);
        while !traffic.sent.passed.is_empty() {
            let Poll::Ready(count) = Pin::new(&mut self.stream).poll_write(cx, &traffic.sent.passed)? else { break };
            traffic.sent.passed.advance(count);
        }
        if traffic.sent.is_empty() && mem::take(&mut traffic.is_shutting_down) {
            let _ = Pin::new(&mut self.stream).poll_shutdown(cx)?; // A shutdown never has to wait.
        }
        Ok(())
    }

    fn read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            self.pump(cx)?;
            let Some(traffic) = &mut self.traffic else { return Pin::new(&mut self.stream).poll_read(cx, into) };
            let passed = &mut traffic.received.passed;
            if !passed.is_empty() {
                into.put_slice(&passed.split_to(passed.len().min(into.remaining())));
                return Poll::Ready(Ok(()));
            }
            if traffic.has_peer_closed {
                if !traffic.received.holds_nothing() {
                    return Poll::Pending;
                }
                // It is normal that a server closes a connection of HTTP/1 on which no call is open.
                if matches!(traffic.protocol, Some(Protocol::Grpc(_))) || !traffic.view.unanswered.is_empty() {
                    self.has_ended("was closed by the member");
                }
                return Poll::Ready(Ok(()));
            }
            let mut space = [MaybeUninit::uninit(); 16 << 10];
            let mut arrived = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut arrived))?;
            traffic.has_peer_closed = arrived.filled().is_empty();
            traffic.receives(arrived.filled(), &self.calls);
        }
    }

    fn write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.traffic.is_none() {
            return Pin::new(&mut self.stream).poll_write(cx, bytes);
        }
        ready!(self.poll_writable(cx));
        self.pump(cx)?;
        let bytes = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
        let peer = self.peer.clone().unwrap_or_default();
        self.traffic.iter_mut().for_each(|traffic| traffic.sends(bytes, &self.calls, &peer));
        Poll::Ready(self.pump(cx).map(|()| bytes.len()))
    }

    fn has_failed(&mut self, error: io::Error) -> io::Error {
        self.has_ended(if error.kind() == io::ErrorKind::TimedOut { "has timed out" } else { "was reset" });
        error
    }

    fn has_ended(&mut self, why: &str) {
        let Some(peer) = self.peer.take() else { return };
        self.calls.record(ProgramEvent::Disconnected { peer, why: why.into() });
        let Some(traffic) = &mut self.traffic else { return };
        traffic.sent.clear();
        traffic.received.clear();
        self.calls.0.unseen.lock().forget(traffic.number);
        for number in mem::take(&mut traffic.view.unanswered) {
            let why = "gets no answer, because its connection ended".into();
            self.calls.record(ProgramEvent::CallFailed { number, why });
        }
        traffic.view.end_watches(&self.calls);
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        if let Some(traffic) = &mut self.traffic {
            self.calls.0.interceptor.unregister(traffic.number);
            self.calls.0.unseen.lock().forget(traffic.number);
            traffic.view.end_watches(&self.calls);
        }
    }
}

impl Traffic {
    fn sends(&mut self, bytes: &[u8], calls: &Calls, peer: &Text) {
        // No request of HTTP/1 begins like the preface, except in its first letter.
        let is_http2 = bytes.len() > 1 && bytes.iter().zip(PREFACE).all(|(byte, expected)| byte == expected);
        let protocol = self.protocol.get_or_insert_with(|| match is_http2 {
            true => Protocol::Grpc(Box::new(Grpc::new(calls.clone(), peer.clone()))),
            false => Protocol::Http1(Box::new(Http1::new(calls.clone(), peer.clone(), self.api))),
        });
        let cuts = match protocol {
            Protocol::Grpc(grpc) => grpc.sends(bytes),
            Protocol::Http1(http) => vec![(http.sends(bytes), None)],
        };
        push(&mut self.sent, cuts, calls);
    }

    fn receives(&mut self, bytes: &[u8], calls: &Calls) {
        let cuts = match &mut self.protocol {
            None => return self.received.passed.extend_from_slice(bytes),
            Some(Protocol::Grpc(grpc)) => grpc.receives(bytes),
            Some(Protocol::Http1(http)) => http.receives(bytes).into_iter().map(|item| (item, None)).collect(),
        };
        push(&mut self.received, cuts, calls);
    }

    fn wire(&self) -> Wire {
        if let Some(Protocol::Grpc(_)) = self.protocol { Wire::Grpc } else { Wire::Http1(self.api) }
    }

    /// Queues what the forger has made for both ends. Returns whether the program gets anything.
    fn add_forgeries(&mut self) -> bool {
        self.sent.passed.extend_from_slice(&self.forger.take_for_server());
        self.has_peer_closed |= self.forger.has_closed();
        let items = self.forger.take_for_program();
        let has_items = !items.is_empty();
        items.into_iter().for_each(|item| self.received.push(item));
        has_items
    }

    fn pass(&mut self, way: Way, calls: &Calls, cx: &Context<'_>) {
        let super::Shared { caller, interceptor, time, store, .. } = &*calls.0;
        let now = time.now();
        let mut next = Duration::MAX;
        let wire = self.wire();
        let mut withdrawn = Vec::new();
        let valve = if way == Way::Sent { &mut self.sent } else { &mut self.received };
        let events = valve.pass(|item: &mut Item| {
            self.forger.censor(way, item);
            if now < item.stands_until {
                next = next.min(item.stands_until);
                return true;
            }
            if let Some((call, failure)) = interceptor.failure(caller, &item.cargo) {
                withdrawn.extend((!failure.is_executed).then_some(call.number));
                self.forger.fail(wire, &call.clone(), failure, item, now);
                return false;
            }
            let hold = interceptor.hold(caller, &item.cargo, item.arrived);
            let Some(hold) = hold.filter(|hold| now < hold.until) else { return false };
            next = next.min(hold.until);
            self.breaker = self.breaker.or(hold.breaks.then_some(hold.rule));
            if !mem::replace(&mut item.is_counted, true) {
                interceptor.begin_hold(hold.rule, &item.cargo);
            }
            if let Cargo::Events(keys) = &item.cargo {
                let new = keys.iter().filter(|key| self.behind.insert((hold.rule, (*key).clone())));
                new.for_each(|key| calls.record(ProgramEvent::WatchBehind { key: key.clone() }));
            }
            true
        });
        if next != Duration::MAX && (self.timer <= now || next < self.timer) {
            self.timer = next;
            time.wake_at(next, cx.waker());
        }
        for event in events {
            self.view.observe(&event);
            calls.record(event);
        }
        withdrawn.into_iter().for_each(|number| store.withdraw_call(&caller.machine, number));
    }

    /// Lets a rule break a watch even if the watch gets no events.
    fn find_breaker(&mut self, calls: &Calls) {
        if self.breaker.is_none() && !self.view.watches.is_empty() {
            let watches: Vec<_> = self.view.watches.keys().cloned().collect();
            self.breaker = calls.0.interceptor.breaker(&calls.0.caller, &watches);
            self.breaker.into_iter().for_each(|rule| calls.0.interceptor.count_effect(rule));
        }
    }
}

fn push(valve: &mut Valve, cuts: Vec<Cut>, calls: &Calls) {
    let now = calls.0.time.now();
    for (mut item, ended_stream) in cuts {
        item.arrived = now;
        if calls.0.interceptor.reach(&calls.0.caller, &item.cargo) {
            item.stands_until = now + TRIGGER_TIME;
        }
        ended_stream.into_iter().for_each(|stream| valve.release_stream(stream));
        valve.push(item);
    }
}

impl View {
    fn observe(&mut self, event: &ProgramEvent) {
        match event {
            ProgramEvent::Call { number, .. } => drop(self.unanswered.insert(*number)),
            ProgramEvent::Answer { number, .. } | ProgramEvent::CallFailed { number, .. } => {
                self.unanswered.remove(number);
            }
            ProgramEvent::Watching { key } => *self.watches.entry(key.clone()).or_default() += 1,
            ProgramEvent::WatchEnded { key, .. } => {
                if let Some(count @ 2..) = self.watches.remove(key) {
                    self.watches.insert(key.clone(), count - 1);
                }
            }
            _ => {}
        }
    }

    fn end_watches(&mut self, calls: &Calls) {
        for (key, count) in mem::take(&mut self.watches) {
            (0..count).for_each(|_| calls.record(ProgramEvent::WatchEnded { key: key.clone(), has_failed: false }));
        }
    }
}

impl AsyncRead for Observed {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.read(cx, into).map_err(|error| self.has_failed(error))
    }
}

impl AsyncWrite for Observed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.write(cx, bytes).map_err(|error| self.has_failed(error))
    }

    /// Returns at once, because the valve stands for the network, which already has the bytes.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Stops recording the end of the connection, because after the program has shut down its side it is normal for the
    /// peer to close.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.peer = None;
        match &mut self.traffic {
            Some(traffic) if !traffic.sent.is_empty() => traffic.is_shutting_down = true,
            _ => return Pin::new(&mut self.stream).poll_shutdown(cx),
        }
        Poll::Ready(Ok(()))
    }
}
