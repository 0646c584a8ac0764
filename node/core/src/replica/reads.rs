//! Linearizable reads. A read is served once a quorum has confirmed the leader since the read arrived, and this member
//! has applied everything that was committed by then.
//!
//! Reads are confirmed in rounds. A round covers all reads that wait when it begins. Reads that arrive during a round
//! wait for the next one. The next round begins when the current one is confirmed, or after a while without an answer,
//! because the request may be lost or the leader far away.
//!
//! Invariant: a round begins only after all of its reads, and all reads of earlier rounds, have arrived. So the answer
//! to a round also confirms the reads of all earlier rounds.
use std::{collections::VecDeque, mem::take};

use super::Output;
use crate::{
    error::RequestError,
    event::NodeEvent,
    image,
    rare::{self, Rare},
    types::{Index, MemberId, Term, Ticket},
};

#[derive(Clone)]
struct PendingRead {
    ticket: Ticket,
    /// The tick at which the read times out.
    deadline: u64,
}

image!(PendingRead { ticket, deadline });

#[derive(Clone)]
struct Round {
    id: u64,
    /// The tick at which the round began.
    began_at: u64,
    reads: Vec<PendingRead>,
}

image!(Round { id, began_at, reads });

#[derive(Clone)]
pub struct Reads {
    /// The number of reads that may wait.
    reads_max: usize,
    /// After this many ticks without an answer the next round begins.
    retry_ticks: u64,
    last_id: u64,
    /// Reads that belong to no round yet.
    waiting: Vec<PendingRead>,
    /// Rounds without an answer, oldest first. The first round always has reads. A later round may have none, if it
    /// only retries an earlier one.
    rounds: VecDeque<Round>,
    /// Groups of confirmed reads. Each group is served once the log is applied up to the paired index.
    confirmed: Vec<(Index, Vec<PendingRead>)>,
}

image!(Reads { reads_max, retry_ticks, last_id, waiting, rounds, confirmed });

impl Reads {
    /// The ids of rounds start at random, so that no two members use the same id.
    pub fn new(member: MemberId, seed: u64, retry_ticks: u64, reads_max: usize) -> Reads {
        let last_id = crate::state_machine::hash_bytes(&[(!seed).to_le_bytes(), member.0.to_le_bytes()].concat());
        Reads { reads_max, retry_ticks, last_id, waiting: Vec::new(), rounds: VecDeque::new(), confirmed: Vec::new() }
    }

    pub fn check_invariants(&self) {
        assert!(self.rounds.front().is_none_or(|round| !round.reads.is_empty()), "the oldest round has reads");
        assert!(self.waiting.len() <= self.reads_max, "too many reads wait");
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty() && self.confirmed.is_empty()
    }

    pub fn add(&mut self, ticket: Ticket, deadline: u64, out: &mut Vec<Output>) {
        let in_rounds = self.rounds.iter().map(|round| round.reads.len()).sum::<usize>();
        let confirmed = self.confirmed.iter().map(|(_, reads)| reads.len()).sum::<usize>();
        if self.waiting.len() + in_rounds + confirmed >= self.reads_max {
            return reject(vec![PendingRead { ticket, deadline }], RequestError::TooManyRequests, out);
        }
        self.waiting.push(PendingRead { ticket, deadline });
    }

    /// Takes a fresh round id. The lease leader also uses this for its own rounds.
    pub fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }

    /// Begins a round if one is due, and returns its id. `can_begin` says whether there is a leader to ask.
    pub fn next_round(&mut self, now: u64, can_begin: bool) -> Option<u64> {
        let is_due = match self.rounds.back() {
            Some(last) => now >= last.began_at + self.retry_ticks,
            None => !self.waiting.is_empty(),
        };
        if !can_begin || !is_due {
            return None;
        }
        if !self.rounds.is_empty() {
            rare::reached(Rare::ReadRoundRepeated);
        }
        let id = self.next_id();
        self.rounds.push_back(Round { id, began_at: now, reads: take(&mut self.waiting) });
        Some(id)
    }

    /// Records that a quorum has confirmed the leader for `round`. The reads of this round and of earlier rounds can be
    /// served once `index` is applied.
    pub fn confirm(&mut self, round: u64, index: Index, term: Term, out: &mut Vec<Output>) {
        if let Some(at) = self.rounds.iter().position(|other| other.id == round) {
            out.push(Output::Note(NodeEvent::ReadConfirmed { index, term }));
            self.confirmed.push((index, self.rounds.drain(..=at).flat_map(|round| round.reads).collect()));
            self.drop_empty_rounds();
        }
    }

    fn drop_empty_rounds(&mut self) {
        while self.rounds.pop_front_if(|round| round.reads.is_empty()).is_some() {}
    }

    /// Serves the confirmed reads whose index is applied.
    pub fn serve(&mut self, applied: Index, out: &mut Vec<Output>) {
        self.confirmed.retain_mut(|(index, reads)| {
            if *index <= applied {
                let served = reads.drain(..);
                out.extend(served.map(|PendingRead { ticket, .. }| Output::ReadReady { ticket, result: Ok(()) }));
            }
            !reads.is_empty()
        });
    }

    /// Rejects the reads of all rounds, because the leader that was asked to confirm them no longer leads.
    pub fn leader_changed(&mut self, out: &mut Vec<Output>) {
        reject(self.rounds.drain(..).flat_map(|round| round.reads).collect(), RequestError::LeaderChanged, out);
    }

    /// Rejects the reads whose deadline has passed.
    pub fn expire(&mut self, now: u64, out: &mut Vec<Output>) {
        let lists = [&mut self.waiting].into_iter();
        let lists = lists.chain(self.rounds.iter_mut().map(|round| &mut round.reads));
        let lists = lists.chain(self.confirmed.iter_mut().map(|(_, reads)| reads));
        for list in lists {
            let expired = list.extract_if(.., |read| read.deadline <= now).collect();
            reject(expired, RequestError::Timeout, out);
        }
        self.drop_empty_rounds();
        self.confirmed.retain(|(_, reads)| !reads.is_empty());
    }

    pub fn reject_all(&mut self, error: RequestError, out: &mut Vec<Output>) {
        let in_rounds = self.rounds.drain(..).flat_map(|round| round.reads);
        let confirmed = take(&mut self.confirmed).into_iter().flat_map(|(_, reads)| reads);
        let all = take(&mut self.waiting).into_iter().chain(in_rounds).chain(confirmed).collect();
        reject(all, error, out);
    }
}

fn reject(reads: Vec<PendingRead>, error: RequestError, out: &mut Vec<Output>) {
    out.extend(reads.into_iter().map(|PendingRead { ticket, .. }| Output::ReadReady { ticket, result: Err(error) }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::PENDING_READS_MAX;

    const RETRY_TICKS: u64 = 5;
    const DEADLINE: u64 = 70;

    struct Client {
        reads: Reads,
        out: Vec<Output>,
    }

    impl Client {
        fn new() -> Client {
            Client { reads: Reads::new(MemberId(1), 7, RETRY_TICKS, PENDING_READS_MAX), out: Vec::new() }
        }

        fn read(&mut self, ticket: u64) {
            self.reads.add(Ticket(ticket), DEADLINE, &mut self.out);
        }

        fn next_round(&mut self, now: u64) -> Option<u64> {
            self.reads.next_round(now, true)
        }

        /// Confirms a round and serves its reads. Returns their tickets joined into a string, such as "12" for tickets
        /// 1 and 2.
        fn confirm(&mut self, round: u64) -> String {
            self.reads.confirm(round, Index(3), Term(1), &mut self.out);
            self.reads.serve(Index(3), &mut self.out);
            let served = self.out.drain(..).filter_map(|output| match output {
                Output::ReadReady { ticket, result: Ok(()) } => Some(ticket.0.to_string()),
                Output::Note(_) => None,
                output => panic!("{output:?}"),
            });
            served.collect()
        }
    }

    /// An answer can take longer than the retry interval if the leader is on another continent.
    #[test]
    fn an_answer_that_takes_longer_than_the_retry_interval_serves_the_reads_before_its_round() {
        let mut client = Client::new();
        client.read(1);
        let first = client.next_round(0).expect("a read waits");
        client.read(2);
        assert_eq!(client.next_round(RETRY_TICKS - 1), None, "the first round is under way");
        let second = client.next_round(RETRY_TICKS).expect("the first round takes too long");
        let third = client.next_round(2 * RETRY_TICKS).expect("the second round takes too long, too");
        assert_eq!(client.confirm(first), "1");
        client.read(3);
        assert_eq!(client.confirm(third), "2");
        assert_eq!(client.confirm(second), "", "the third round confirmed the second one's reads");
        let fourth = client.next_round(2 * RETRY_TICKS).expect("no round is under way");
        client.next_round(3 * RETRY_TICKS).expect("the fourth round takes too long");
        assert_eq!(client.confirm(fourth), "3");
        client.read(4);
        let sixth = client.next_round(3 * RETRY_TICKS).expect("the fifth round has no reads");
        assert_eq!(client.confirm(sixth), "4");
        assert_eq!(client.next_round(9 * RETRY_TICKS), None, "no read waits");
    }

    #[test]
    fn every_pending_read_counts_toward_the_limit() {
        let mut client = Client::new();
        for at in 0..4 {
            (0..PENDING_READS_MAX as u64 / 4).for_each(|ticket| client.read(ticket));
            let round =
                (at < 3).then(|| client.next_round(at * RETRY_TICKS).expect("the previous round takes too long"));
            if at == 0 {
                client.reads.confirm(round.expect("the first round"), Index(9), Term(1), &mut client.out);
            }
        }
        client.out.clear();
        client.read(7);
        let rejected = Err(RequestError::TooManyRequests);
        assert!(matches!(client.out[..], [Output::ReadReady { ticket: Ticket(7), result }] if result == rejected));
    }

    #[test]
    fn a_round_ends_when_all_its_reads_have_timed_out() {
        let mut client = Client::new();
        client.read(1);
        let rounds: Vec<_> = (0..).map_while(|at| client.next_round(at * RETRY_TICKS).filter(|_| at < 9)).collect();
        assert_eq!(rounds.len(), 9);
        client.reads.expire(DEADLINE, &mut client.out);
        assert!(matches!(
            client.out[..],
            [Output::ReadReady { ticket: Ticket(1), result: Err(RequestError::Timeout) }]
        ));
        assert!(client.reads.rounds.is_empty());
        client.out.clear();
        assert_eq!(client.confirm(rounds[8]), "");
        assert_eq!(client.next_round(DEADLINE), None);
    }
}
