//! Turns a query into its response.
//!
//! Not done: recursion, zone transfers, DNSSEC, and EDNS options, which are ignored.

use std::net::{IpAddr, SocketAddr};

use bytes::BytesMut;
use domain::base::iana::{Class, Opcode, OptRcode, Rcode};
use domain::base::message_builder::{
    AdditionalBuilder, AnswerBuilder, PushError, RecordSectionBuilder,
};
use domain::base::name::Label;
use domain::base::opt::{Opt, OptRecord};
use domain::base::record::ComposeRecord;
use domain::base::{
    Message, MessageBuilder, Name, ParsedName, Rtype, Serial, StaticCompressor, ToName, Ttl,
};
use domain::rdata::{A, Aaaa, Ns, Soa, Srv};
use rand::seq::SliceRandom;

use crate::catalog;
use crate::server::DnsServer;
use crate::zone::{self, DnsZone};

type DnsResponseBuffer = StaticCompressor<BytesMut>;
type ParsedDnsQuestion<'a> = domain::base::Question<ParsedName<&'a [u8]>>;

/// Far more than a name and the usual options take.
pub(crate) const QUERY_BYTES_MAX: usize = 4_096;

/// What every resolver takes (RFC 1035 §4.2.1).
const UDP_BYTES_MIN: u16 = 512;

/// A longer datagram may be fragmented, and lost.
const UDP_BYTES_MAX: u16 = 1_232;

/// Loopback does not fragment. HAProxy takes this much, and does not fall back to TCP.
const LOCAL_UDP_BYTES_MAX: u16 = 8_192;

/// An OPT record without options.
const OPT_BYTES: usize = 11;

/// How a response travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DnsTransport {
    Udp,
    LocalUdp,
    Tcp,
}

impl DnsTransport {
    fn bytes_max(self, edns: Option<&OptRecord<&[u8]>>) -> usize {
        let offered = edns.map_or(0, OptRecord::udp_payload_size);
        usize::from(match self {
            Self::Udp => offered.clamp(UDP_BYTES_MIN, UDP_BYTES_MAX),
            Self::LocalUdp => offered.clamp(UDP_BYTES_MIN, LOCAL_UDP_BYTES_MAX),
            Self::Tcp => u16::MAX,
        })
    }
}

/// `None` for less than a header, and for a response: two servers would answer each other for ever.
pub(crate) fn respond(server: &DnsServer, query: &[u8], route: DnsTransport) -> Option<BytesMut> {
    let query = Message::from_slice(query).ok().filter(|it| !it.header().qr())?;
    let (question, edns) = (query.sole_question().ok(), read_edns(query));
    let found = match (&question, &edns) {
        _ if query.header().opcode() != Opcode::QUERY => Err(OptRcode::NOTIMP),
        (_, Err(code)) => Err(*code),
        (_, Ok(Some(edns))) if edns.version() > 0 => Err(OptRcode::BADVERS),
        (None, _) => Err(OptRcode::FORMERR),
        (Some(question), _) => ZoneLookup::look_up(server, question),
    };
    let code = found.as_ref().map_or_else(|code| *code, |found| found.code);
    let edns = edns.ok().flatten();
    let mut answer = begin(query, question.as_ref(), code.rcode())?;
    // The library's limit is exclusive. A truncated response needs its OPT, too (RFC 6891 §7).
    let reserved = if edns.is_some() { OPT_BYTES } else { 0 };
    answer.set_push_limit(route.bytes_max(edns.as_ref()) + 1 - reserved);
    let mut response = match found {
        Ok(found) => found.write(answer, route),
        Err(_) => answer.additional(),
    };
    response.clear_push_limit();
    if let Some(edns) = edns {
        let pushed = response.opt(|opt| {
            opt.set_udp_payload_size(UDP_BYTES_MAX);
            opt.set_dnssec_ok(edns.dnssec_ok());
            opt.set_rcode(code);
            Ok(())
        });
        pushed.ok()?;
    }
    server.count_response(code, response.header().tc());
    Some(response.finish().into_target())
}

/// A query has at most one OPT record, with the root's name (RFC 6891 §6.1).
fn read_edns(query: &Message<[u8]>) -> Result<Option<OptRecord<&[u8]>>, OptRcode> {
    let mut found = None;
    for record in query.additional().map_err(|_| OptRcode::FORMERR)?.limit_to::<Opt<_>>() {
        let record = record.ok().filter(|it| it.owner().is_root() && found.is_none());
        found = Some(record.ok_or(OptRcode::FORMERR)?.into());
    }
    Ok(found)
}

/// The header and the question. `start_answer` would copy any number of questions.
fn begin(
    query: &Message<[u8]>,
    question: Option<&ParsedDnsQuestion<'_>>,
    code: Rcode,
) -> Option<AnswerBuilder<DnsResponseBuffer>> {
    let buffer = StaticCompressor::new(BytesMut::with_capacity(UDP_BYTES_MIN.into()));
    let mut response = MessageBuilder::from_target(buffer).ok()?.question();
    let (header, query_header) = (response.header_mut(), query.header());
    header.set_id(query_header.id());
    header.set_qr(true);
    header.set_opcode(query_header.opcode());
    header.set_rd(query_header.rd());
    header.set_cd(query_header.cd());
    header.set_rcode(code);
    question.map_or(Ok(()), |question| response.push(question)).ok()?;
    Some(response.answer())
}

/// What a zone has for a question.
struct ZoneLookup<'a> {
    question: &'a ParsedDnsQuestion<'a>,
    zone: &'a DnsZone,
    ttl: Ttl,
    code: OptRcode,
    is_apex: bool,
    /// One for each record, in the order of the response.
    addresses: Vec<SocketAddr>,
}

impl<'a> ZoneLookup<'a> {
    fn look_up(
        server: &'a DnsServer,
        question: &'a ParsedDnsQuestion<'a>,
    ) -> Result<Self, OptRcode> {
        let labels: Vec<_> = question.qname().iter().map(Label::as_slice).collect();
        let path = catalog::path(labels.into_iter().filter(|it| !it.is_empty()));
        let path = path.ok_or(OptRcode::FORMERR)?;
        let is_served = matches!(question.qclass(), Class::IN | Class::ANY)
            && !matches!(question.qtype(), Rtype::AXFR | Rtype::IXFR);
        let zones = server.zones.iter().filter(|zone| is_served && path.starts_with(&zone.path));
        let zone = zones.max_by_key(|zone| zone.path.len()).ok_or(OptRcode::REFUSED)?;
        let below = &path[zone.path.len()..];
        let found = zone::find(server.catalog().as_ref().ok_or(OptRcode::SERVFAIL)?, below);
        // A name above another of our domains exists, too (RFC 8020 §2).
        let exists = found.is_some() || server.zones.iter().any(|it| it.path.starts_with(&path));
        let code = if exists { OptRcode::NOERROR } else { OptRcode::NXDOMAIN };
        let addresses = select(found.unwrap_or_default(), question.qtype());
        Ok(Self { question, zone, ttl: server.ttl, code, is_apex: below.is_empty(), addresses })
    }

    fn write(
        &self,
        mut answer: AnswerBuilder<DnsResponseBuffer>,
        route: DnsTransport,
    ) -> AdditionalBuilder<DnsResponseBuffer> {
        let mut written = self.write_answers(&mut answer);
        let mut authority = answer.authority();
        if authority.counts().ancount() == 0 {
            // Its TTL limits negative caching (RFC 2308 §3).
            written = written.and_then(|()| authority.push(self.soa()));
        }
        let mut response = authority.additional();
        response.header_mut().set_aa(true);
        // Over TCP there is no larger response to ask for, and a sample is better than a failure.
        response.header_mut().set_tc(written.is_err() && route != DnsTransport::Tcp);
        if written.is_ok() && self.question.qtype() == Rtype::SRV {
            // Those that don't fit are left out without notice (RFC 2181 §9).
            let _ = select(self.addresses.clone(), Rtype::ANY).iter().try_for_each(|it| {
                self.write_address(&mut response, self.zone.target(it.ip()), it.ip())
            });
        }
        response
    }

    fn write_answers(
        &self,
        answer: &mut AnswerBuilder<DnsResponseBuffer>,
    ) -> Result<(), PushError> {
        let (name, mut addresses) = (self.question.qname(), self.addresses.iter());
        match self.question.qtype() {
            Rtype::SOA | Rtype::ANY if self.is_apex => answer.push(self.soa()),
            Rtype::NS if self.is_apex => answer.push((name, self.ttl, Ns::new(name_server()))),
            Rtype::SRV => addresses.try_for_each(|it| {
                answer.push((name, self.ttl, Srv::new(1, 1, it.port(), self.zone.target(it.ip()))))
            }),
            _ => addresses.try_for_each(|it| self.write_address(answer, name, it.ip())),
        }
    }

    fn write_address(
        &self,
        section: &mut impl RecordSectionBuilder<DnsResponseBuffer>,
        name: impl ToName,
        ip: IpAddr,
    ) -> Result<(), PushError> {
        match ip {
            IpAddr::V4(ip) => section.push((name, self.ttl, A::new(ip))),
            IpAddr::V6(ip) => section.push((name, self.ttl, Aaaa::new(ip))),
        }
    }

    /// There are no secondary servers, so only the last number matters.
    fn soa(&self) -> impl ComposeRecord {
        let (server, mailbox) = (name_server(), Name::root_ref());
        let soa = Soa::new(server, mailbox, Serial(1), Ttl::HOUR, Ttl::MINUTE, Ttl::DAY, self.ttl);
        (&self.zone.name, self.ttl, soa)
    }
}

fn name_server() -> Name<&'static [u8]> {
    Name::from_octets(&b"\x09localhost\0"[..]).expect("it is a name")
}

/// The addresses for records of a type, shuffled. No record is repeated (RFC 2181 §5).
fn select(mut addresses: Vec<SocketAddr>, kind: Rtype) -> Vec<SocketAddr> {
    addresses.retain(|it| match kind {
        Rtype::A => it.is_ipv4(),
        Rtype::AAAA => it.is_ipv6(),
        Rtype::SRV => it.port() != 0,
        _ => kind == Rtype::ANY,
    });
    addresses.sort_unstable();
    addresses.dedup_by_key(|it| (it.ip(), (kind == Rtype::SRV).then_some(it.port())));
    addresses.shuffle(&mut rand::rng());
    addresses
}

#[cfg(test)]
mod tests;
