//! TLS sessions against rustls's own blocking client: their bytes, their limits, and their memory under a counting allocator.

use std::alloc::System;
use std::io::{IoSlice, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use tokio::task::{JoinHandle, spawn_blocking};
use weir_budget::{Budget, ChunkChain, ChunkPool, CountingAllocator, Holder, allocated_bytes};
use weir_net::tls::{Acceptor, HandshakeLimits, ServerTls, TlsError, TlsMemory, TlsSettings, fuzz};
use weir_net::{ConnectionState, Principal, ReceiveError, Receiver, Transport, WINDOW_BYTES};
use weir_testkit::{WithoutHarness, corpus, eventually};

#[global_allocator]
static ALLOCATOR: WithoutHarness<CountingAllocator<System>> = WithoutHarness(CountingAllocator::new(System));

const LONG: Duration = Duration::from_secs(120);
const LIMITS: HandshakeLimits = HandshakeLimits { count: 1000, threads: 1, timeout: LONG };
const HOLDER: Holder = Holder::new("test", 0);

type Peer = StreamOwned<ClientConnection, TcpStream>;
type Handshake = JoinHandle<(Result<Principal, TlsError>, Receiver)>;

/// A listener that requires client certificates. Both ends have the same self-signed one.
struct Server {
    directory: tempfile::TempDir,
    tls: ServerTls,
    acceptor: Acceptor,
    listener: tokio::net::TcpListener,
    sessions: Budget,
    buffers: Budget,
    handshakes: Budget,
    ids: AtomicU64,
}

impl Server {
    async fn start(limits: HandshakeLimits, handshake_bytes: u64) -> Arc<Self> {
        let directory = tempfile::tempdir().unwrap();
        let command = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout both.pem -out both.pem -subj \
                       /O=a,b/CN=Alice -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE";
        let made = Command::new("openssl").args(command.split(' ')).current_dir(&directory).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let (mut settings, path) = (TlsSettings::default(), directory.path().join("both.pem"));
        for (property, value) in [
            ("ssl.keystore.location", path.to_str().unwrap()),
            ("ssl.truststore.location", path.to_str().unwrap()),
            ("ssl.key.password", "secret"),
            ("ssl.client.auth", "required"),
            ("ssl.principal.mapping.rules", "RULE:CN=(\\w+),O=(.*)/$1@$2/L"),
        ] {
            assert!(settings.set(property, property, value));
        }
        assert!(!format!("{settings:?}").contains("secret"));
        let (sessions, buffers) = (Budget::root("sessions", 1 << 20), Budget::root("buffers", 8 << 20));
        let handshakes = Budget::root("handshakes", handshake_bytes);
        Arc::new(Server {
            directory,
            tls: ServerTls::load(&settings).unwrap(),
            acceptor: Acceptor::new(
                TlsMemory::new(sessions.clone(), buffers.clone()),
                handshakes.clone(),
                limits,
            ),
            listener: tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap(),
            sessions,
            buffers,
            handshakes,
            ids: AtomicU64::new(1),
        })
    }

    fn client(&self, version: &'static SupportedProtocolVersion) -> ClientConnection {
        let path = self.directory.path().join("both.pem");
        let (certificate, mut roots) =
            (CertificateDer::from_pem_file(&path).unwrap(), RootCertStore::empty());
        roots.add(certificate.clone()).unwrap();
        #[expect(deprecated, reason = "ring is the workspace's provider")]
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = (builder.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots))
            .with_client_auth_cert(vec![certificate], PrivateKeyDer::from_pem_file(&path).unwrap());
        ClientConnection::new(Arc::new(config.unwrap()), "localhost".try_into().unwrap()).unwrap()
    }

    /// Opens a connection and sends `bytes` on it. Returns the client's socket and the server's TLS handshake.
    async fn begin(self: &Arc<Self>, bytes: &[u8]) -> (TcpStream, Handshake) {
        let mut socket = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.write_all(bytes).unwrap();
        let (stream, peer) = self.listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        if self.ids.load(Ordering::Relaxed) % 4 < 2 {
            socket2::SockRef::from(&stream).set_tcp_notsent_lowat(128 << 10).unwrap();
        }
        let state = Arc::new(ConnectionState::new(self.ids.fetch_add(1, Ordering::Relaxed), peer, 0));
        let windows = Budget::root("windows", WINDOW_BYTES as u64);
        let receiver =
            Receiver::new(Transport::plaintext(stream), state, windows, ChunkPool::of(WINDOW_BYTES));
        let server = Arc::clone(self);
        (
            socket,
            tokio::spawn(async move { (server.acceptor.accept(&server.tls, &receiver).await, receiver) }),
        )
    }

    async fn connect(self: &Arc<Self>, version: &'static SupportedProtocolVersion) -> (Peer, Receiver) {
        let (socket, handshake) = self.begin(&[]).await;
        let mut peer = StreamOwned::new(self.client(version), socket);
        let peer = spawn_blocking(move || peer.conn.complete_io(&mut peer.sock).map(|_| peer).unwrap());
        let (principal, receiver) = handshake.await.unwrap();
        assert_eq!(principal.unwrap().to_string(), "User:alice@a\\,b");
        (peer.await.unwrap(), receiver)
    }

    fn client_hello(&self) -> Vec<u8> {
        let mut hello = Vec::new();
        self.client(&TLS13).write_tls(&mut hello).unwrap();
        hello
    }
}

/// Encrypts `plaintext` into TLS records, which the caller must send.
fn encrypt(peer: &mut Peer, plaintext: &[u8]) -> Vec<u8> {
    let mut records = Vec::new();
    peer.conn.writer().write_all(plaintext).unwrap();
    while peer.conn.write_tls(&mut records).unwrap() > 0 {}
    records
}

/// The bytes that dropping `value` frees.
fn bytes_of<T>(value: T) -> u64 {
    let before = allocated_bytes();
    drop(value);
    before.saturating_sub(allocated_bytes())
}

/// Sends a range of a file in the steps that the broker takes.
async fn send_file(
    transport: &weir_net::Transport,
    file: &std::fs::File,
    mut range: std::ops::Range<u64>,
) -> std::io::Result<()> {
    while !range.is_empty() {
        match transport.try_send_file(file.as_fd(), range.start, range.end - range.start) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => transport.writable().await?,
            sent => range.start += sent?,
        }
    }
    Ok(())
}

#[tokio::test]
async fn bytes_pass_unchanged_whatever_the_records_the_reads_and_the_key_updates() {
    let server = Server::start(LIMITS, 1 << 20).await;
    for (seed, version) in [&TLS13, &TLS12, &TLS13, &TLS12].into_iter().enumerate() {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed as u64);
        let data: Arc<[u8]> = std::iter::repeat_with(|| random.u8(..)).take(3 << 20).collect();
        let size = |random: &mut fastrand::Rng, most: usize| {
            (1 + (random.usize(..300_000) >> random.u8(..16))).min(most)
        };
        let (mut peer, mut receiver) = server.connect(version).await;
        let (sent, mut theirs) = (Arc::clone(&data), random.fork());
        let peer = spawn_blocking(move || {
            let mut rest = &sent[..];
            while !rest.is_empty() {
                if version == &TLS13 && theirs.u8(..8) == 0 {
                    peer.conn.refresh_traffic_keys().unwrap();
                }
                let records =
                    encrypt(&mut peer, rest.split_off(..size(&mut theirs, rest.len().min(60_000))).unwrap());
                let (first, second) = records.split_at(theirs.usize(..records.len()));
                [first, second].iter().for_each(|part| peer.sock.write_all(part).unwrap());
            }
            peer.conn.send_close_notify();
            peer.flush().unwrap();
            let mut echoed = Vec::new();
            // Reading to the end fails unless the server sends close_notify.
            peer.read_to_end(&mut echoed).map(|_| echoed).unwrap()
        });
        let mut received = Vec::new();
        while received.len() < data.len() {
            let count = size(&mut random, data.len() - received.len());
            receiver.note_batch(count);
            if random.bool() {
                receiver.read_into(&mut received, count).await.unwrap();
            } else {
                let lease =
                    Budget::root("batch", 1 << 20).try_lease(ChunkChain::lease_bytes(count), HOLDER).unwrap();
                let mut chain = ChunkChain::new(&ChunkPool::new(), lease, count);
                receiver.await_arrival(count).await;
                receiver.read_chain(&mut chain, |_| {}).await.unwrap();
                chain.slices(0).iter().for_each(|slice| received.extend_from_slice(slice));
            }
        }
        assert!(received == *data);
        assert!(matches!(receiver.ensure(1).await, Err(ReceiveError::Closed)));

        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&data).unwrap();
        let (transport, state, mut at) = (&receiver.transport, &receiver.state, 0);
        while at < data.len() {
            let part = &data[at..at + size(&mut random, data.len() - at)];
            match random.u8(..4) {
                0 => send_file(transport, &file, at as u64..(at + part.len()) as u64).await,
                1 => {
                    transport
                        .send_vectored(&mut part.chunks(7001).map(IoSlice::new).collect::<Vec<_>>())
                        .await
                }
                2 => transport.send_bytes(state, &part[transport.try_send(part).unwrap()..], false).await,
                _ => transport.send_bytes(state, part, true).await,
            }
            .unwrap();
            at += part.len();
        }
        assert!(send_file(transport, &file, at as u64..at as u64 + 1).await.is_err(), "the file is shorter");
        assert_eq!(server.buffers.used(), 0);
        drop(receiver);
        assert!(peer.await.unwrap() == *data);
    }
}

#[tokio::test]
async fn sessions_hold_no_more_than_their_leases() {
    const COUNT: u64 = 20;
    weir_testkit::count_own_allocations!();
    let server = Server::start(LIMITS, 1 << 20).await;
    let data = vec![7; 16 << 20];
    for version in [&TLS13, &TLS12] {
        for state in ["idle", "unread record", "partial record", "reader that stopped"] {
            let (mut peers, mut transports) = (Vec::new(), Vec::new());
            for _ in 0..COUNT {
                let (mut peer, mut receiver) = server.connect(version).await;
                let records = encrypt(&mut peer, &data[..3 << 14]);
                let (unsent, read) = match state {
                    "unread record" => (0, 1),
                    "partial record" => (1, 2 << 14),
                    _ => (0, 3 << 14),
                };
                peer.sock.write_all(&records[..records.len() - unsent]).unwrap();
                receiver.note_batch(usize::MAX);
                receiver.skip(read).await.unwrap();
                while state == "partial record" && receiver.transport.tls_stalled_for().is_none() {
                    tokio::time::timeout(Duration::from_millis(2), receiver.ensure(1)).await.unwrap_err();
                }
                while state == "reader that stopped" && receiver.transport.try_send(&data).unwrap() > 0 {}
                peers.push(peer);
                transports.push(Arc::clone(&receiver.transport));
            }
            let (sessions, buffers) = (server.sessions.used() / COUNT, server.buffers.used() / COUNT);
            let held = bytes_of(transports) / COUNT;
            println!("{:?}, {state}: {held} bytes, leases {sessions} + {buffers}", version.version);
            // The memory reserved in the budget must exceed the allocated memory by a tenth, to cover the allocator's size
            // classes.
            assert!(held * 11 / 10 <= sessions + buffers && held > sessions / 2, "{state}: {held}");
            assert!(buffers <= if state == "idle" { 0 } else { 24 << 10 }, "{state}: {buffers}");
        }
    }
    assert_eq!([&server.sessions, &server.buffers, &server.handshakes].map(Budget::used), [0; 3]);
}

/// A ClientHello of 30 kB whose ALPN extension has 15,000 names. It is the input for which parsing allocates the most memory
/// per byte.
fn inflating_hello() -> Vec<u8> {
    let sized = |width: usize, bytes: &[u8]| [&bytes.len().to_be_bytes()[8 - width..], bytes].concat();
    let extension = [&[0, 16][..], &sized(2, &sized(2, &[1, b'x'].repeat(15_000)))].concat();
    let body = [&[3, 3][..], &[0; 33], &[0, 2, 0x13, 1, 1, 0], &sized(2, &extension)].concat();
    let message = [&[1][..], &sized(3, &body)].concat();
    message.chunks(1 << 14).flat_map(|part| [&[22, 3, 1][..], &sized(2, part)].concat()).collect()
}

#[tokio::test]
async fn handshakes_hold_no_more_than_their_leases() {
    const COUNT: u64 = 20;
    weir_testkit::count_own_allocations!();
    let server = Server::start(LIMITS, 8 << 20).await;
    let large = inflating_hello();
    for sent in [&server.client_hello()[..], &large[..20_000], &large[..1]] {
        let mut begun = Vec::new();
        for _ in 0..COUNT {
            let (socket, handshake) = server.begin(sent).await;
            begun.push((socket, handshake));
        }
        let leased = std::cell::Cell::new(0);
        eventually("the handshakes hold their leases", || {
            server.handshakes.used() > 0 && leased.replace(server.handshakes.used()) == leased.get()
        })
        .await;
        let before = allocated_bytes();
        for (_, handshake) in begun {
            handshake.abort();
            handshake.await.unwrap_err();
        }
        let (held, leased) = ((before - allocated_bytes()) / COUNT, leased.get() / COUNT);
        println!("stalled after {} bytes: {held} bytes, lease {leased}", sent.len());
        assert!(held <= leased, "{held} of {leased}");
    }
    weir_budget::reset_peaks();
    let (before, (_socket, handshake)) = (allocated_bytes(), server.begin(&large).await);
    assert!(matches!(handshake.await.unwrap().0, Err(TlsError::Rejected(_))));
    let (peak, leased) = (weir_budget::peak_allocated_bytes() - before, server.handshakes.report(0)[0].peak);
    println!("the largest hello: {peak} bytes");
    assert!(
        peak > 10 * large.len() as u64 && peak <= 27 * large.len() as u64 && peak <= leased,
        "{peak} of {leased}"
    );
    assert_eq!((server.handshakes.used(), server.acceptor.pending()), (0, 0));
}

#[tokio::test]
async fn the_oldest_stalled_handshake_gives_way_for_memory_and_for_the_count() {
    for (count, bytes) in [(1000, 1 << 20), (60, 8 << 20)] {
        let server = Server::start(HandshakeLimits { count, ..LIMITS }, bytes).await;
        let (mut stalled, hello) = (Vec::new(), server.client_hello());
        for _ in 0..70 {
            stalled.push(server.begin(&hello).await);
        }
        while !stalled[0].1.is_finished() {
            drop(server.connect(&TLS13).await);
            stalled.push(server.begin(&hello).await);
        }
        server.connect(&TLS13).await;
        assert!(!stalled.last().unwrap().1.is_finished());
        assert!(matches!(stalled.remove(0).1.await.unwrap().0, Err(TlsError::Evicted)));
    }
}

#[tokio::test]
async fn handshakes_that_are_too_slow_too_large_or_without_memory_fail() {
    let hasty =
        Server::start(HandshakeLimits { timeout: Duration::from_millis(50), ..LIMITS }, 1 << 20).await;
    let (_socket, handshake) = hasty.begin(&[22]).await;
    assert!(matches!(handshake.await.unwrap().0, Err(TlsError::TimedOut(50))));

    let server = Server::start(LIMITS, 1 << 20).await;
    let record = [&[22, 3, 1, 0x40, 0, 1, 0, 0xff, 0][..], &[0; (1 << 14) - 4]].concat();
    for (sent, cause) in
        [(&record.repeat(2)[..], "exceeds 32768 bytes"), (b"GET /", "HTTP"), (b"\0\0\0\x0a\0", "plaintext")]
    {
        let (_socket, handshake) = server.begin(sent).await;
        let error = handshake.await.unwrap().0.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let _all = server.sessions.try_lease(server.sessions.limit(), HOLDER).unwrap();
    let ((mut socket, handshake), mut client) = (server.begin(&[]).await, server.client(&TLS13));
    let peer = spawn_blocking(move || client.complete_io(&mut socket).map(|_| socket));
    assert!(matches!(handshake.await.unwrap().0, Err(TlsError::Memory(_))));
    drop(peer.await);
}

#[tokio::test]
async fn without_memory_small_records_pass_and_large_ones_wait() {
    let server = Server::start(LIMITS, 1 << 20).await;
    let (mut peer, mut receiver) = server.connect(&TLS13).await;
    let all = server.buffers.try_lease(server.buffers.limit(), HOLDER).unwrap();
    receiver.note_batch(usize::MAX);
    let records = [encrypt(&mut peer, &[1; 900]), encrypt(&mut peer, &[2; 9000])].concat();
    peer.sock.write_all(&records).unwrap();
    receiver.skip(900).await.unwrap();
    let reading = tokio::spawn(async move { receiver.skip(9000).await.map(|()| receiver) });
    eventually("the record waits for memory", || server.buffers.has_waiters()).await;
    drop(all);
    let mut receiver = reading.await.unwrap().unwrap();

    let mut forged = encrypt(&mut peer, b"data");
    forged[6] ^= 1;
    peer.sock.write_all(&forged).unwrap();
    assert!(receiver.ensure(1).await.unwrap_err().to_string().contains("decrypt"));
    assert!(peer.read(&mut [0]).unwrap_err().to_string().contains("BadRecordMac"));
}

#[tokio::test]
async fn mutated_stores_rules_and_records_cause_no_panic() {
    let server = Server::start(LIMITS, 1 << 20).await;
    let path = server.directory.path().join("both.pem");
    let der = CertificateDer::from_pem_file(&path).unwrap().to_vec();
    let entry = b"\xfe\xed\xfe\xed\0\0\0\x02\0\0\0\x01\0\0\0\x02\0\x01a\0\0\0\0\0\0\0\0\0\x05X.509";
    let jks = [&entry[..], &(der.len() as u32).to_be_bytes(), &der, &[0; 20]].concat();
    for (entry, inputs) in [
        (
            fuzz::fuzz_store as fn(&[u8]),
            [corpus("store"), vec![std::fs::read(&path).unwrap(), der, jks]].concat(),
        ),
        (fuzz::fuzz_mapping_rules, corpus("mapping_rules")),
        (fuzz::fuzz_records, [corpus("records"), vec![server.client_hello().repeat(2)]].concat()),
    ] {
        weir_testkit::fuzz(&inputs, 400 * inputs.len() as u64, entry);
    }
}
