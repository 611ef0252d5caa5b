//! A client that resumes a TLS session needs no certificate exchange.

use quorumsql_config::Protocol;
use quorumsql_config::tls::ServerTls;
use quorumsql_harness::certificates::{Authority, Validity};

use super::support::{python, shown, start};

/// Prints for TLS 1.2 and 1.3 how many sessions are resumed on the first port, and whether one is on
/// the second. They are more than a server's cache of rustls holds.
const CLIENT: &str = r"
import contextlib, select, socket, ssl, struct, sys
protocol, port, other = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])

def visit(context, port, session):
    plain = socket.create_connection(('127.0.0.1', port))
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if protocol == 'Mysql':
        plain.recv(1000)
        plain.sendall(bytes([32, 0, 0, 1]) + struct.pack('<IIB23x', 0x8a00, 1 << 24, 45))
    else:
        plain.sendall(struct.pack('!II', 8, 80877103))
        assert plain.recv(1) == b'S'
    tls = context.wrap_socket(plain, session=session)
    # The ticket of TLS 1.3 is read with whatever comes next.
    tls.setblocking(False)
    while not tls.session or not tls.session.has_ticket:
        select.select([tls], [], [])
        with contextlib.suppress(ssl.SSLWantReadError):
            assert tls.recv(1)
    found = tls.session, tls.session_reused
    tls.close()
    return found

for version in ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = version
    sessions = [visit(context, port, None)[0] for _ in range(270)]
    resumed = sum(visit(context, port, session)[1] for session in sessions)
    print(resumed, visit(context, other, sessions[-1])[1], end=' ')
";

#[test]
fn sessions_are_resumed_until_the_certificate_is_loaded_anew() {
    let certified = Authority::new("ca").issue(&["localhost"], Validity::Long);
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        let planes = [(); 2].map(|()| {
            let tls = shown(protocol, &certified);
            start(protocol, tls, ("127.0.0.1", 1), ServerTls::DISABLE)
        });
        let [first, second] = planes.each_ref().map(|plane| plane.port.to_string());
        let printed = python(CLIENT, &[&format!("{protocol:?}"), &first, &second]);
        assert_eq!(printed.as_deref(), Ok("270 False 270 False"));
    }
}
