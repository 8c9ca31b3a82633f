//! A plain bulk stream over TCP, with or without TLS 1.3: what a fabric's streams are compared with.
//!
//! ```text
//! dunix-bench-peer serve tcp|tls                      prints PORT and, for tls, the certificate
//! dunix-bench-peer send|relay|copy|keep tcp|tls ADDRESS PORT BYTES [CERTIFICATE]
//! ```
//!
//! Both print `seconds CPU-seconds` at the end. Blocking threads and writes of 64 KiB: the least that
//! any design can cost. With `relay` writer and reader have a pipe each, and a thread on each side does nothing but carry its
//! bytes (without TLS by splice(2), which `io::copy` uses): the least that a pipe between two machines can cost.
//! With `copy` the receiving one does not splice, as one must not that keeps small writes whole (decision 0029).
//! With `keep` there are no pipes, and the bytes stay in fresh memory, which a second thread touches ahead: the least that a move of as much can cost.
//! The interface of a link-local address is the one that has one.

use anyhow::{Context, Result, anyhow, bail};
use dunix_transport::tls_provider;
use rustix::net::{AddressFamily, SocketType, connect, socket};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName},
};
use std::{
    fs,
    io::{self, BufReader, BufWriter, PipeReader, PipeWriter, Read, Write},
    net::{Ipv6Addr, SocketAddrV6, TcpListener, TcpStream},
    os::fd::AsFd,
    sync::{Arc, mpsc},
    thread,
    time::Instant,
};

const CHUNK_BYTES: usize = 64 << 10;
/// Of a relay's pipe: the most that Linux gives anybody (`pipe-max-size`).
const PIPE_BYTES: usize = 1 << 20;
/// What a relay that encrypts carries at a time.
const RELAYED_BYTES: usize = 256 << 10;
/// What is kept is touched in such blocks, so many ahead at most.
const BLOCK_BYTES: usize = 1 << 20;
const BLOCKS_AHEAD: usize = 8;
const PAGE_BYTES: usize = 4096;
/// The name in the certificate, which is made for one run.
const NAME: &str = "peer";
/// Clock ticks a second in /proc (proc(5), `sysconf(_SC_CLK_TCK)`): 100 on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match *arguments {
        ["serve", "tcp"] => serve(None),
        ["serve", "tls"] => serve(Some(&certificate()?)),
        [how @ ("send" | "relay" | "copy" | "keep"), "tcp", address, port, bytes] => {
            send((address, port), bytes, None, Way::named(how))
        }
        [how @ ("send" | "relay" | "copy" | "keep"), "tls", address, port, bytes, certificate] => {
            send((address, port), bytes, Some(certificate), Way::named(how))
        }
        _ => bail!(
            "usage: serve tcp|tls, or send|relay|copy|keep tcp|tls ADDRESS PORT BYTES [CERTIFICATE]"
        ),
    }
}

/// How bytes get from the writer to the reader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Straight,
    Relayed,
    Copied,
    Kept,
}

impl Way {
    fn named(command: &str) -> Way {
        match command {
            "relay" => Way::Relayed,
            "copy" => Way::Copied,
            "keep" => Way::Kept,
            _ => Way::Straight,
        }
    }
}

struct Identity {
    certificate: CertificateDer<'static>,
    config: Arc<ServerConfig>,
}

fn certificate() -> Result<Identity> {
    let made = rcgen::generate_simple_self_signed([NAME.to_owned()])?;
    let certificate = made.cert.der().clone();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der())
        .map_err(|error| anyhow!("{error}"))?;
    let config = ServerConfig::builder_with_provider(Arc::new(tls_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)?;
    Ok(Identity { certificate, config: Arc::new(config) })
}

fn serve(identity: Option<&Identity>) -> Result<()> {
    let listener = TcpListener::bind("[::]:0")?;
    let hex = identity.map_or_else(String::new, |identity| to_hex(&identity.certificate));
    println!("{} {hex}", listener.local_addr()?.port());
    let (stream, _) = listener.accept()?;
    let start = Instant::now();
    match identity {
        None => swallow(stream)?,
        Some(identity) => {
            let session = ServerConnection::new(Arc::clone(&identity.config))?;
            swallow(StreamOwned::new(session, stream))?;
        }
    }
    report(start)
}

fn send(
    (address, port): (&str, &str),
    bytes: &str,
    certificate: Option<&str>,
    way: Way,
) -> Result<()> {
    let address: Ipv6Addr = address.parse()?;
    let scope = if address.is_unicast_link_local() { interface()? } else { 0 };
    let target = SocketAddrV6::new(address, port.parse()?, 0, scope);
    let bytes = bytes.parse()?;
    let stream = TcpStream::from(socket(AddressFamily::INET6, SocketType::STREAM, None)?);
    // As between nodes.
    dunix_linux::socket_options::avoid_pacing(stream.as_fd());
    connect(&stream, &target)?;
    stream.set_nodelay(true)?;
    let start = Instant::now();
    match certificate {
        None => pour(stream, bytes, way)?,
        Some(certificate) => {
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from(from_hex(certificate)?))?;
            let config = ClientConfig::builder_with_provider(Arc::new(tls_provider()))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_no_client_auth();
            let session = ClientConnection::new(Arc::new(config), ServerName::try_from(NAME)?)?;
            pour(StreamOwned::new(session, stream), bytes, way)?;
        }
    }
    report(start)
}

/// Sends zeros and waits until the peer has them all.
fn pour(mut stream: impl Read + Write, bytes: u64, way: Way) -> Result<()> {
    stream.write_all(&bytes.to_le_bytes())?;
    stream.write_all(&[way as u8])?;
    if matches!(way, Way::Relayed | Way::Copied) {
        let (from, to) = pipe()?;
        let writer = thread::spawn(move || write_zeros(to, bytes));
        io::copy(&mut BufReader::with_capacity(RELAYED_BYTES, from), &mut stream)?;
        writer.join().map_err(|_| anyhow!("the writer panicked"))??;
    } else {
        write_zeros(&mut stream, bytes)?;
    }
    stream.flush()?;
    stream.read_exact(&mut [0]).context("no answer")
}

fn swallow(mut stream: impl Read + Write) -> Result<()> {
    let mut announced = [0; 9];
    stream.read_exact(&mut announced)?;
    let [bytes @ .., way] = announced;
    let bytes = u64::from_le_bytes(bytes);
    if way == Way::Kept as u8 {
        // To give it back is no part of a move.
        std::mem::forget(keep_all(&mut stream, bytes)?);
    } else if way != Way::Straight as u8 {
        let (from, to) = pipe()?;
        let reader = thread::spawn(move || read_all(from, bytes));
        let mut to = BufWriter::with_capacity(RELAYED_BYTES, to);
        let mut all = (&mut stream).take(bytes);
        if way == Way::Copied as u8 {
            // It cannot see that this is a socket.
            io::copy::<dyn Read, _>(&mut all, &mut to)?;
        } else {
            io::copy(&mut all, &mut to)?;
        }
        drop(to.into_inner()?);
        reader.join().map_err(|_| anyhow!("the reader panicked"))??;
    } else {
        read_all(&mut stream, bytes)?;
    }
    stream.write_all(&[1])?;
    Ok(stream.flush()?)
}

fn pipe() -> Result<(PipeReader, PipeWriter)> {
    let (from, to) = io::pipe()?;
    rustix::pipe::fcntl_setpipe_size(&to, PIPE_BYTES)?;
    Ok((from, to))
}

fn write_zeros(mut to: impl Write, mut left: u64) -> Result<()> {
    let chunk = vec![0; CHUNK_BYTES];
    while left > 0 {
        let length = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        to.write_all(&chunk[..length])?;
        left -= length as u64;
    }
    Ok(())
}

fn read_all(mut from: impl Read, mut left: u64) -> Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    while left > 0 {
        let length = from.read(&mut chunk)?;
        if length == 0 {
            bail!("{left} bytes are missing");
        }
        left = left.saturating_sub(length as u64);
    }
    Ok(())
}

fn keep_all(mut from: impl Read, bytes: u64) -> Result<Vec<Vec<u8>>> {
    let bytes = usize::try_from(bytes)?;
    let (touched, fresh) = mpsc::sync_channel(BLOCKS_AHEAD);
    let lengths = (0..bytes).step_by(BLOCK_BYTES).map(move |at| BLOCK_BYTES.min(bytes - at));
    thread::spawn(move || lengths.map(touch).try_for_each(|block| touched.send(block)));
    let fill = |mut block: Vec<u8>| from.read_exact(&mut block).map(|()| block);
    Ok(fresh.into_iter().map(fill).collect::<io::Result<_>>()?)
}

/// Memory whose pages the kernel has given.
fn touch(bytes: usize) -> Vec<u8> {
    let mut block = vec![0; bytes];
    block.iter_mut().step_by(PAGE_BYTES).for_each(|byte| *byte = 1);
    block
}

fn report(start: Instant) -> Result<()> {
    println!("{:.6} {:.2}", start.elapsed().as_secs_f64(), cpu_seconds()?);
    Ok(())
}

/// User and system time of this process (proc(5), `/proc/self/stat`, fields 14 and 15).
fn cpu_seconds() -> Result<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(") ").context("/proc/self/stat")?;
    let field = |index: usize| fields.split(' ').nth(index).and_then(|text| text.parse().ok());
    let (user, system): (f64, f64) = field(11).zip(field(12)).context("/proc/self/stat")?;
    Ok((user + system) / TICKS_PER_SECOND)
}

/// Index of the interface with a link-local address (`/proc/net/if_inet6`: address, index, prefix
/// length, scope, flags, name).
fn interface() -> Result<u32> {
    let list = fs::read_to_string("/proc/self/net/if_inet6")?;
    let line =
        list.lines().find(|line| line.starts_with("fe80")).context("no link-local address")?;
    let index = line.split_whitespace().nth(1).context("if_inet6")?;
    Ok(u32::from_str_radix(index, 16)?)
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Result<Vec<u8>> {
    let digits = text.as_bytes().chunks(2);
    digits.map(|pair| Ok(u8::from_str_radix(std::str::from_utf8(pair)?, 16)?)).collect()
}
