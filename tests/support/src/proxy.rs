//! A TCP proxy that injects network failures and observes the traffic it forwards.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const BUFFER_SIZE: usize = 64 << 10;
const MAX_RECORDED_BYTES: usize = 1 << 20;
const MAX_BIND_ATTEMPTS: usize = 20;

/// How a [`Proxy`] treats its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    /// Traffic is forwarded.
    Open,
    /// Existing connections are closed, and new ones are closed as soon as they are accepted.
    Cut,
    /// Connections stay open, but nothing is forwarded.
    Stalled,
    /// What the server sends arrives this much later.
    Slow(Duration),
}

/// A proxy to one server. Dropping it closes all connections.
pub struct Proxy {
    pub port: u16,
    ip: IpAddr,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

/// The state shared between a proxy and its connections.
struct Shared {
    target: SocketAddr,
    mode: watch::Sender<ProxyMode>,
    /// Closes the existing connections, even if the mode changes again before they notice.
    cuts: watch::Sender<()>,
    has_stalled_request: AtomicBool,
    bytes: AtomicU64,
    connections: AtomicU64,
    server_output: watch::Sender<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    ToServer,
    ToClient,
}

impl Proxy {
    /// Starts a proxy on 127.0.0.1 that forwards to `target_port` on the same address.
    pub fn for_port(target_port: u16) -> Self {
        let target = SocketAddr::from((Ipv4Addr::LOCALHOST, target_port));
        // Another process may take a free port before it is bound here.
        for _ in 0..MAX_BIND_ATTEMPTS {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, crate::scratch::free_port()));
            if let Ok(proxy) = Self::bind(address, target) {
                return proxy;
            }
        }
        panic!("failed to bind a free port after {MAX_BIND_ATTEMPTS} attempts");
    }

    /// Starts a proxy on `address` that forwards to `target`. Port 0 selects an ephemeral port.
    ///
    /// The proxy runs on the shared runtime, so it works in both sync and async tests.
    pub fn bind(address: SocketAddr, target: SocketAddr) -> io::Result<Self> {
        let _guard = crate::runtime().enter();
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;

        let shared = Arc::new(Shared {
            target,
            mode: watch::Sender::new(ProxyMode::Open),
            cuts: watch::Sender::new(()),
            has_stalled_request: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            server_output: watch::Sender::new(Vec::new()),
        });
        Ok(Self {
            port: listener.local_addr()?.port(),
            ip: address.ip(),
            shared: shared.clone(),
            task: tokio::spawn(shared.accept_connections(listener)),
        })
    }

    /// Returns the address that the proxy listens on.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.port)
    }

    /// Changes the mode of existing and future connections.
    pub fn set_mode(&self, mode: ProxyMode) {
        self.shared.mode.send_replace(mode);
        if mode == ProxyMode::Cut {
            self.shared.cuts.send_replace(());
        }
    }

    /// Returns whether a client has sent data while the proxy was stalled.
    pub fn has_stalled_request(&self) -> bool {
        self.shared.has_stalled_request.load(Ordering::Relaxed)
    }

    /// Returns the number of connections forwarded so far.
    pub fn connections(&self) -> u64 {
        self.shared.connections.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes forwarded so far, in both directions.
    pub fn total_bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    /// Subscribes to the bytes that the server has sent on all connections, up to 1 MiB.
    pub fn server_output(&self) -> watch::Receiver<Vec<u8>> {
        self.shared.server_output.subscribe()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.set_mode(ProxyMode::Cut);
        self.task.abort();
    }
}

impl Shared {
    async fn accept_connections(self: Arc<Self>, listener: TcpListener) {
        while let Ok((client, _)) = listener.accept().await {
            let cuts = self.cuts.subscribe();
            if *self.mode.borrow() == ProxyMode::Cut {
                continue;
            }
            self.connections.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(self.clone().serve(client, cuts));
        }
    }

    async fn serve(self: Arc<Self>, client: TcpStream, mut cuts: watch::Receiver<()>) {
        let Ok(server) = TcpStream::connect(self.target).await else {
            return;
        };
        let _ = client.set_nodelay(true);
        let _ = server.set_nodelay(true);

        let (client_reader, client_writer) = client.into_split();
        let (server_reader, server_writer) = server.into_split();
        tokio::select! {
            biased;
            _ = cuts.changed() => {}
            () = self.forward(client_reader, server_writer, Direction::ToServer) => {}
            () = self.forward(server_reader, client_writer, Direction::ToClient) => {}
        }
    }

    async fn forward(
        &self,
        mut reader: OwnedReadHalf,
        mut writer: OwnedWriteHalf,
        direction: Direction,
    ) {
        let mut mode = self.mode.subscribe();
        let mut buffer = vec![0; BUFFER_SIZE];
        loop {
            let Ok(length @ 1..) = reader.read(&mut buffer).await else {
                return;
            };
            let chunk = &buffer[..length];
            if direction == Direction::ToServer && *mode.borrow() == ProxyMode::Stalled {
                self.has_stalled_request.store(true, Ordering::Relaxed);
            }

            let next = mode.wait_for(|mode| *mode != ProxyMode::Stalled).await;
            match next.map(|mode| *mode) {
                Ok(ProxyMode::Slow(delay)) if direction == Direction::ToClient => {
                    tokio::time::sleep(delay).await;
                }
                Ok(ProxyMode::Open | ProxyMode::Slow(_)) => {}
                _ => return,
            }

            // Count before writing, so that the totals include everything a peer has received.
            self.bytes.fetch_add(length as u64, Ordering::Relaxed);
            if direction == Direction::ToClient {
                self.record(chunk);
            }
            if writer.write_all(chunk).await.is_err() {
                return;
            }
        }
    }

    fn record(&self, chunk: &[u8]) {
        self.server_output.send_if_modified(|output| {
            let fits = output.len() + chunk.len() <= MAX_RECORDED_BYTES;
            if fits {
                output.extend_from_slice(chunk);
            }
            fits
        });
    }
}
