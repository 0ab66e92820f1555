//! Builds the response to a DNS query.
//!
//! Not done: recursion, zone transfers, DNSSEC, and EDNS options, which are ignored.

use std::ffi::OsString;
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt;
use std::sync::{LazyLock, Once};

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
use domain::rdata::{A, Aaaa, Cname, Ns, Soa, Srv};
use nix::unistd::gethostname;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::address::{InstanceAddress, InstanceHost};
use crate::catalog;
use crate::route::{DnsRoute, DnsTransport, UDP_BYTES_MAX, UDP_BYTES_MIN};
use crate::server::DnsServer;
use crate::zone::{self, DnsZone};

type DnsResponseBuffer = StaticCompressor<BytesMut>;
type ParsedDnsQuestion<'a> = domain::base::Question<ParsedName<&'a [u8]>>;

/// The maximum size of a query: far more than a name and the usual options need.
pub(crate) const QUERY_BYTES_MAX: usize = 4_096;

/// The size of an EDNS OPT record without options.
const OPT_BYTES: usize = 11;

/// Returns the response to `query`, or `None` to send nothing. A message is ignored if it is
/// shorter than a header, or is itself a response: two servers could answer each other for ever.
pub(crate) fn respond(server: &DnsServer, query: &[u8], route: DnsRoute) -> Option<BytesMut> {
    let query = Message::from_slice(query).ok().filter(|message| !message.header().qr())?;
    let question = query.sole_question().ok();
    let edns = read_edns(query);
    let found = match (&question, &edns) {
        _ if query.header().opcode() != Opcode::QUERY => Err(OptRcode::NOTIMP),
        (_, Err(code)) => Err(*code),
        (_, Ok(Some(edns))) if edns.version() > 0 => Err(OptRcode::BADVERS),
        (None, _) => Err(OptRcode::FORMERR),
        (Some(question), _) => ZoneLookup::look_up(server, question, route),
    };
    let code = found.as_ref().map_or_else(|code| *code, |found| found.code);
    let edns = edns.ok().flatten();
    let mut answer = start_response(query, question.as_ref(), code.rcode())?;
    // Limit the response's size, and leave space for the EDNS OPT record: even a truncated response
    // must have it (RFC 6891 §7). `set_push_limit` takes an exclusive limit, hence the `+ 1`.
    let reserved = if edns.is_some() { OPT_BYTES } else { 0 };
    let offered = edns.as_ref().map_or(0, OptRecord::udp_payload_size);
    answer.set_push_limit(route.bytes_max(offered) + 1 - reserved);
    let mut response = match found {
        Ok(found) => found.write(answer),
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
    } else if response.header().tc()
        && question.is_some_and(|question| question.qtype() != Rtype::SRV)
    {
        warn_of_truncation(route.client);
    }
    server.count_response(code, response.header().tc());
    Some(response.finish().into_target())
}

/// This machine's host name, used to choose a subset of addresses when not all fit in a DNS answer.
///
/// The choice normally depends on the client's IP address. Loopback clients have the same address
/// on every machine, so the host name makes their subsets differ. It is read only once, to keep the
/// choice stable.
static HOST_NAME: LazyLock<OsString> = LazyLock::new(|| gethostname().unwrap_or_default());

/// Warns once that a client without EDNS got a truncated answer. Some can't handle that: musl
/// before 1.2.4 has neither EDNS nor TCP, and dnsmasq empties a truncated response.
fn warn_of_truncation(client: IpAddr) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "truncated an answer for {client}, which uses no EDNS; clients that don't retry over \
             TCP, such as musl before 1.2.4, need --max-records 8"
        );
    });
}

/// Warns once that `--max-records` has shortened an SRV answer. SRV queries come mostly from load
/// balancers, which need every instance.
fn warn_of_sampling(client: IpAddr) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "--max-records left SRV records out of an answer for {client}; HAProxy takes them for \
             stopped servers, so let it ask a distdb-dns without that flag"
        );
    });
}

/// Returns the query's OPT record, if it has one. Fails with FORMERR if there are several, or if
/// the record's name is not the root (RFC 6891 §6.1).
fn read_edns(query: &Message<[u8]>) -> Result<Option<OptRecord<&[u8]>>, OptRcode> {
    let mut found = None;
    for record in query.additional().map_err(|_| OptRcode::FORMERR)?.limit_to::<Opt<_>>() {
        let record = record.ok().filter(|record| record.owner().is_root() && found.is_none());
        found = Some(record.ok_or(OptRcode::FORMERR)?.into());
    }
    Ok(found)
}

/// Writes the header and the question of a response. The `domain` crate's `start_answer` is not
/// used, because it would copy any number of questions from the query.
fn start_response(
    query: &Message<[u8]>,
    question: Option<&ParsedDnsQuestion<'_>>,
    code: Rcode,
) -> Option<AnswerBuilder<DnsResponseBuffer>> {
    let buffer = StaticCompressor::new(BytesMut::with_capacity(UDP_BYTES_MIN.into()));
    let mut response = MessageBuilder::from_target(buffer).ok()?.question();
    let header = response.header_mut();
    let query_header = query.header();
    header.set_id(query_header.id());
    header.set_qr(true);
    header.set_opcode(query_header.opcode());
    header.set_rd(query_header.rd());
    header.set_cd(query_header.cd());
    header.set_rcode(code);
    question.map_or(Ok(()), |question| response.push(question)).ok()?;
    Some(response.answer())
}

/// The result of looking up a question in a zone, with the settings needed to write the response.
struct ZoneLookup<'a> {
    question: &'a ParsedDnsQuestion<'a>,
    route: DnsRoute,
    zone: &'a DnsZone,
    ttl: Ttl,
    records_max: usize,
    code: OptRcode,
    is_apex: bool,
    /// The addresses to answer with, one per record.
    addresses: Vec<InstanceAddress>,
}

impl<'a> ZoneLookup<'a> {
    fn look_up(
        server: &'a DnsServer,
        question: &'a ParsedDnsQuestion<'a>,
        route: DnsRoute,
    ) -> Result<Self, OptRcode> {
        let labels: Vec<_> = question.qname().iter().map(Label::as_slice).collect();
        let path = catalog::path(labels.into_iter().filter(|label| !label.is_empty()));
        let path = path.ok_or(OptRcode::FORMERR)?;
        let is_served = matches!(question.qclass(), Class::IN | Class::ANY)
            && !matches!(question.qtype(), Rtype::AXFR | Rtype::IXFR);
        let zones = server.zones.iter().filter(|zone| is_served && path.starts_with(&zone.path));
        let zone = zones.max_by_key(|zone| zone.path.len()).ok_or(OptRcode::REFUSED)?;
        let below = &path[zone.path.len()..];
        let found = zone::find(server.catalog().as_ref().ok_or(OptRcode::SERVFAIL)?, below);
        // A parent of a served domain counts as existing: `a.example` exists if we serve
        // `b.a.example`. NXDOMAIN for the parent would make resolvers assume that nothing below it
        // exists (RFC 8020 §2).
        let exists =
            found.is_some() || server.zones.iter().any(|zone| zone.path.starts_with(&path));
        let code = if exists { OptRcode::NOERROR } else { OptRcode::NXDOMAIN };
        let is_apex = below.is_empty();
        let ttl = server.ttl;
        let records_max = server.records_max;
        // Never answer with a CNAME for an SRV-style name such as `_web._tcp`. A resolver would
        // cache the CNAME, and follow it instead of querying the name's SRV records.
        let may_alias = !question.qname().first().as_slice().starts_with(b"_");
        let addresses = match question.qtype() {
            Rtype::NS if is_apex => vec![route.server.into()],
            kind => select_addresses(found.unwrap_or_default(), kind, may_alias),
        };
        if question.qtype() == Rtype::SRV && addresses.len() > records_max {
            warn_of_sampling(route.client);
        }
        Ok(Self { question, route, zone, ttl, records_max, code, is_apex, addresses })
    }

    fn write(
        mut self,
        mut answer: AnswerBuilder<DnsResponseBuffer>,
    ) -> AdditionalBuilder<DnsResponseBuffer> {
        let mut written = match self.question.qtype() {
            Rtype::SOA | Rtype::ANY if self.is_apex => answer.push(self.soa()),
            _ => self.write_sample(&mut answer),
        };
        let mut authority = answer.authority();
        if authority.counts().ancount() == 0 {
            // An empty answer needs the SOA, whose TTL limits negative caching (RFC 2308 §3).
            written = written.and_then(|()| authority.push(self.soa()));
        }
        let mut response = authority.additional();
        response.header_mut().set_aa(true);
        // Never set the truncation flag over TCP: the client can't get a larger response, and a
        // partial answer is better than a failure.
        response.header_mut().set_tc(written.is_err() && self.route.transport != DnsTransport::Tcp);
        if written.is_ok() && matches!(self.question.qtype(), Rtype::SRV | Rtype::NS) {
            self.addresses.truncate(self.records_max);
            self.addresses.sort_unstable();
            self.addresses.dedup_by(|address, other| address.host == other.host);
            // Add the IP address of each SRV or NS target to the additional section. Addresses that
            // don't fit are omitted without setting the truncation flag (RFC 2181 §9). The list is
            // sorted, so the same ones are omitted each time.
            let _ = self.addresses.iter().try_for_each(|address| {
                let name = self.zone.target(&address.host);
                address.ip().map_or(Ok(()), |ip| self.write_address(&mut response, name, ip))
            });
        }
        response
    }

    /// Writes up to `records_max` randomly chosen records to the DNS answer.
    ///
    /// If they don't all fit, this writes a stable subset instead, and returns an error. A given
    /// client always gets the same subset, and adding or removing a service instance changes only
    /// about one record of it. HAProxy needs that: it marks a server as down when its record is
    /// missing, so a random subset would make servers flap.
    fn write_sample(
        &mut self,
        answer: &mut AnswerBuilder<DnsResponseBuffer>,
    ) -> Result<(), PushError> {
        self.addresses.shuffle(&mut rand::rng());
        let written = self.write_first(answer, self.records_max);
        if written.is_err() {
            self.addresses.sort_by_cached_key(|address| {
                address.rank_for(self.route.client, HOST_NAME.as_bytes())
            });
            let _ = self.write_first(answer, self.records_max);
            let fitting = usize::from(answer.counts().ancount());
            self.addresses[..fitting].shuffle(&mut rand::rng());
            self.write_first(answer, fitting)?;
        }
        written
    }

    /// Replaces the answer section with the records for the first `count` addresses.
    fn write_first(
        &self,
        answer: &mut AnswerBuilder<DnsResponseBuffer>,
        count: usize,
    ) -> Result<(), PushError> {
        let name = self.question.qname();
        let ttl = self.ttl;
        answer.rewind();
        self.addresses.iter().take(count).try_for_each(|address| {
            let target = || self.zone.target(&address.host);
            match (self.question.qtype(), address.ip()) {
                (Rtype::SRV, _) => answer.push((name, ttl, Srv::new(1, 1, address.port, target()))),
                // Use a TTL of 0, so that resolvers don't cache this NS record. It names only this
                // DNS server. If cached, it would replace the parent zone's NS records, which name
                // all our DNS servers (RFC 2181 §5.4.1).
                (Rtype::NS, _) => answer.push((name, Ttl::ZERO, Ns::new(target()))),
                (_, Some(ip)) => self.write_address(answer, name, ip),
                (_, None) => answer.push((name, ttl, Cname::new(target()))),
            }
        })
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

    /// Returns the zone's SOA record. There are no secondary servers, so of its numbers only the
    /// last one matters: the TTL for negative caching.
    fn soa(&self) -> impl ComposeRecord {
        let server = self.zone.target(&InstanceHost::Ip(self.route.server));
        let mailbox = Name::root();
        let soa = Soa::new(server, mailbox, Serial(1), Ttl::HOUR, Ttl::MINUTE, Ttl::DAY, self.ttl);
        (&self.zone.name, self.ttl, soa)
    }
}

/// Filters a service's addresses for a DNS query of type `kind`, and removes duplicates (RFC 2181
/// §5).
///
/// A service may have only host names, and no IP addresses. If `may_alias` is set, an A or AAAA
/// query then gets one of those names, to be sent as a CNAME.
fn select_addresses(
    mut addresses: Vec<InstanceAddress>,
    kind: Rtype,
    may_alias: bool,
) -> Vec<InstanceAddress> {
    // A name has either one CNAME or address records, never both (RFC 2181 §10.1).
    if may_alias
        && matches!(kind, Rtype::A | Rtype::AAAA | Rtype::CNAME | Rtype::ANY)
        && addresses.iter().all(|address| address.ip().is_none())
    {
        return addresses.choose(&mut rand::rng()).into_iter().cloned().collect();
    }
    addresses.retain(|address| match kind {
        Rtype::A => address.ip().is_some_and(|ip| ip.is_ipv4()),
        Rtype::AAAA => address.ip().is_some_and(|ip| ip.is_ipv6()),
        Rtype::SRV => address.port != 0,
        _ => kind == Rtype::ANY && address.ip().is_some(),
    });
    addresses.sort_unstable();
    addresses.dedup_by(|address, other| {
        address.host == other.host && (kind != Rtype::SRV || address.port == other.port)
    });
    addresses
}

#[cfg(test)]
mod tests;
