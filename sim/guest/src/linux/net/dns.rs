//! The name server of a machine, for programs that do not read `/etc/hosts`. It knows the machines of the run.
use std::net::{Ipv4Addr, SocketAddrV4};

use simple_dns::{
    CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord,
    rdata::{RData, SRV},
};

use crate::{Machine, Record};

/// The address at which systemd's resolver listens.
pub const NAME_SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 53), 53);
const TTL_S: u32 = 30;

/// Answers a DNS query for A, SRV or PTR records. Returns `None` if `query` is not a valid query.
pub fn answer(query: &[u8], machine: &dyn Machine) -> Option<Vec<u8>> {
    let query = Packet::parse(query).ok()?;
    let question = query.questions.first()?;
    let asked = question.qname.to_string().to_ascii_lowercase();
    let mut hosts = machine.hosts().into_iter().chain([("localhost".to_owned(), Ipv4Addr::LOCALHOST)]);
    let of_host = hosts.find_map(|(name, ip)| {
        if asked == format!("{}.in-addr.arpa", Ipv4Addr::from_bits(ip.to_bits().swap_bytes())) {
            return Some(Record::Pointer(name));
        }
        (asked == name).then_some(Record::Address(ip))
    });
    let records = of_host.map_or_else(|| machine.records(&asked), |record| vec![record]);
    let mut reply = Packet::new_reply(query.id());
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
    *reply.rcode_mut() = if records.is_empty() { RCODE::NameError } else { RCODE::NoError };
    reply.questions.push(question.clone());
    let all = records.iter().map(|it| ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_S, data_of(it)));
    reply.answers.extend(all.filter(|record| record.match_qtype(question.qtype)));
    reply.build_bytes_vec_compressed().ok()
}

fn data_of(record: &Record) -> RData<'_> {
    match record {
        Record::Address(ip) => RData::A((*ip).into()),
        Record::Pointer(name) => RData::PTR(Name::new_unchecked(name).into()),
        Record::Service { port, target } => {
            RData::SRV(SRV { priority: 0, weight: 1, port: *port, target: Name::new_unchecked(target) })
        }
    }
}
