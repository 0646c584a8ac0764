//! Short names in reports: `n3` for a member, and `c4#6` for the request of a client's call.
//!
//! Nodes and checkers print the ids of members and requests in hexadecimal. Nodes also print ids of members in decimal.
use std::collections::BTreeMap;

use detcd_history::{Event, NodeNumber, Stamped, node::NodeEvent};

use crate::describe;

/// Ids have at least this many digits, so shorter words are never replaced.
const ID_CHARS_MIN: usize = 8;

#[derive(Default)]
pub struct Names {
    /// Maps ids to names. Each member is listed twice, under its hexadecimal id and under its decimal id.
    names: BTreeMap<String, String>,
    /// `NAME is ID` for each member, in the order of their first start.
    legend: Vec<String>,
    /// The number of members that have run on each machine.
    counts: BTreeMap<NodeNumber, u64>,
    /// The number of writes that members have proposed by themselves, without a client's call. These writes are named
    /// by this count: if n3 makes the seventh, its name is `n3#7`.
    own_writes: u64,
}

impl Names {
    pub fn new(history: &[Stamped]) -> Names {
        let mut names = Names::default();
        history.iter().for_each(|stamped| names.observe(&stamped.event));
        names
    }

    /// Assigns names to the ids in this event. The first member on machine 3 is `n3`. Members that replace it there are
    /// `n3.2`, `n3.3` and so on.
    pub fn observe(&mut self, event: &Event) {
        match event {
            Event::Started { node, member } if !self.names.contains_key(&format!("{member:x}")) => {
                let count = self.counts.entry(*node).or_insert(0);
                *count += 1;
                let name = if *count == 1 { node.to_string() } else { format!("{node}.{count}") };
                self.legend.push(format!("{name} is {member:x}"));
                self.names.extend([(format!("{member:x}"), name.clone()), (member.to_string(), name)]);
            }
            Event::OwnWrite { node, request, .. } => {
                self.own_writes += 1;
                self.names.insert(format!("{request:x}"), format!("{node}#{}", self.own_writes));
            }
            Event::Node { event: NodeEvent::Proposed { trace, request }, .. } if trace.0 != 0 => {
                self.names.insert(format!("{:x}", request.0), describe::trace(*trace));
            }
            _ => {}
        }
    }

    /// Returns a comma-separated list with one `NAME is ID` per member.
    pub fn legend(&self) -> String {
        self.legend.join(", ")
    }

    pub fn apply(&self, text: &str) -> String {
        let (mut out, mut rest) = (String::with_capacity(text.len()), text);
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
            let (before, from) = rest.split_at(start);
            let end = from.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(from.len());
            let (word, after) = from.split_at(end);
            out.push_str(before);
            let name = if word.len() >= ID_CHARS_MIN { self.names.get(word) } else { None };
            out.push_str(name.map_or(word, String::as_str));
            rest = after;
        }
        out + rest
    }
}

#[cfg(test)]
mod tests {
    use detcd_history::node::{RequestId, TraceId};
    use detcd_history::{Nanos, OpId};

    use super::*;

    #[test]
    fn members_and_requests_get_their_names() {
        let started = |node, member| Event::Started { node: NodeNumber(node), member };
        let [first, second, third, request] =
            [0x3ebc_01ae_c68d_6d70, 0xfe9c_64ea_f399_1d47, 0x1111_2222_3333_4444, 0x5555_6666_7777_8888];
        let trace = TraceId(OpId::new(4, 6).0);
        let proposed = NodeEvent::Proposed { trace, request: RequestId(request) };
        let events = [
            started(1, first),
            started(3, second),
            started(1, first),
            started(3, third),
            Event::Node { node: NodeNumber(1), event: proposed },
        ];
        let history = events.map(|event| Stamped { at: Nanos(0), sequence: 0, event });
        let names = Names::new(&history);
        assert_eq!(names.legend(), "n1 is 3ebc01aec68d6d70, n3 is fe9c64eaf3991d47, n3.2 is 1111222233334444");
        let text = format!("to {first:x}, [fe9c64eaf3991d47; {third}], request {request:x}, index 7");
        assert_eq!(names.apply(&text), "to n1, [n3; n3.2], request c4#6, index 7");
        assert_eq!(names.apply("key k3, 3ebc01aec68d6d71"), "key k3, 3ebc01aec68d6d71");
    }
}
