//! The name server of a machine, for programs that do not read `/etc/hosts`. It knows the machines of the run.
use std::net::{Ipv4Addr, SocketAddrV4};

use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord, rdata::RData};

/// The address at which systemd's resolver listens.
pub const NAME_SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 53), 53);
const TTL_S: u32 = 30;

/// Answers a DNS query for an A or PTR record. Returns `None` if `query` is not a valid query.
pub fn answer(query: &[u8], hosts: &[(String, Ipv4Addr)]) -> Option<Vec<u8>> {
    let query = Packet::parse(query).ok()?;
    let question = query.questions.first()?;
    let asked = question.qname.to_string().to_ascii_lowercase();
    let mut hosts = hosts.iter().map(|(name, ip)| (name.as_str(), *ip)).chain([("localhost", Ipv4Addr::LOCALHOST)]);
    let data = hosts.find_map(|(name, ip)| {
        if asked == format!("{}.in-addr.arpa", Ipv4Addr::from_bits(ip.to_bits().swap_bytes())) {
            return Some(RData::PTR(Name::new_unchecked(name).into()));
        }
        (asked == name).then(|| RData::A(ip.into()))
    });
    let mut reply = Packet::new_reply(query.id());
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
    *reply.rcode_mut() = if data.is_some() { RCODE::NoError } else { RCODE::NameError };
    reply.questions.push(question.clone());
    let record = data.map(|data| ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_S, data));
    reply.answers.extend(record.filter(|record| record.match_qtype(question.qtype)));
    reply.build_bytes_vec_compressed().ok()
}
