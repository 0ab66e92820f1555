//! Tests with queries that `dig` can't send. The other tests are in `tests/bats/dns.bats`.

use super::*;
use crate::catalog::ServiceCatalog;

#[test]
fn a_query_with_any_wrong_byte_gets_a_readable_response_or_none() {
    let server = server(1);
    let sound = query(Rtype::SRV, 512);
    for (at, byte) in (0..sound.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
        let mut query = sound.clone();
        query[at] = byte;
        let response = response_to(&server, &query, udp(PUBLIC));
        assert_eq!(response.is_none(), at == 2 && byte >= 0x80, "{byte} at {at}");
        assert!(
            response.is_none_or(|message| message.iter().all(|record| record.is_ok())),
            "{byte} at {at}"
        );
    }
}

#[test]
fn a_malformed_query_gets_formerr_if_it_has_a_header() {
    let server = server(1);
    let sound = query(Rtype::A, 512);
    let mut two_opts = [&sound, &sound[sound.len() - OPT_BYTES..]].concat();
    two_opts[11] = 2;
    let looping_name = [&sound[..12], b"\x01a\xc0\x0c\0\x01\0\x01"].concat();
    let cut = (0..sound.len()).map(|length| sound[..length].to_vec());
    for query in cut.chain([two_opts, looping_name]) {
        let code =
            response_to(&server, &query, udp(PUBLIC)).map(|response| response.header().rcode());
        assert_eq!(code, (query.len() >= 12).then_some(Rcode::FORMERR), "{query:?}");
    }
}

#[test]
fn a_response_is_truncated_only_if_it_exceeds_the_offered_size() {
    let server = server(40);
    let of = |size| response_to(&server, &query(Rtype::A, size), udp(PUBLIC)).expect("a response");
    let exact = u16::try_from(of(1_232).as_slice().len()).expect("a datagram");
    let outline =
        |response: Message<_>| (response.header().tc(), response.header_counts().ancount());
    assert_eq!([of(exact), of(exact - 1)].map(outline), [(false, 40), (true, 39)]);
}

#[test]
fn a_large_service_fills_what_its_route_takes() {
    let server = server(5_000);
    for (route, offered, limit) in [
        (udp("127.0.0.1"), 0, 512),
        (udp("10.0.0.1"), 4_096, 4_096),
        (DnsRoute { transport: DnsTransport::Tcp, ..udp(PUBLIC) }, 512, 65_535),
    ] {
        let response =
            response_to(&server, &query(Rtype::SRV, offered), route).expect("a response");
        assert!((limit - 40..=limit).contains(&response.as_slice().len()), "{route:?}");
        assert_eq!(
            (response.header().tc(), response.opt().is_some()),
            (route.transport != DnsTransport::Tcp, true)
        );
    }
}

#[test]
fn only_private_clients_get_large_datagrams() {
    let private = "127.0.0.2 10.0.0.1 172.31.0.1 192.168.0.1 169.254.0.1 100.64.0.1 100.127.0.1 \
                   ::1 fd00::1 fe80::1 ::ffff:10.0.0.1";
    let public = "192.0.2.1 172.32.0.1 100.63.0.1 100.128.0.1 2001:db8::1 ::ffff:192.0.2.1";
    for (clients, limit) in [(private, 8_192), (public, 1_232)] {
        for client in clients.split(' ') {
            assert_eq!(udp(client).bytes_max(u16::MAX), limit, "{client}");
        }
    }
}

const PUBLIC: &str = "192.0.2.1";

fn udp(client: &str) -> DnsRoute {
    DnsRoute::new(DnsTransport::Udp, client.parse().expect("an address"), [192, 0, 2, 53].into())
}

fn server(instances: u16) -> DnsServer {
    let mut catalog = ServiceCatalog::default();
    for [high, low] in (0..instances).map(u16::to_be_bytes) {
        let address = format!("10.0.{high}.{low}:80");
        catalog.set(&format!("services/web/{address}"), Some(address.as_bytes()));
    }
    let server = DnsServer::new(vec![DnsZone::new("distdb").expect("a domain")], Ttl::SECOND, None);
    *server.catalog_mut() = Some(catalog);
    server
}

/// Builds a query for web.service.distdb that offers `size` bytes with EDNS.
fn query(kind: Rtype, size: u16) -> Vec<u8> {
    let start = &b"\0\x07\0\0\0\x01\0\0\0\0\0\x01\x03web\x07service\x06distdb\0"[..];
    [start, &kind.to_int().to_be_bytes(), b"\0\x01\0\0\x29", &size.to_be_bytes(), &[0; 6]].concat()
}

fn response_to(server: &DnsServer, query: &[u8], route: DnsRoute) -> Option<Message<bytes::Bytes>> {
    respond(server, query, route)
        .map(|bytes| Message::from_octets(bytes.freeze()).expect("a header"))
}
