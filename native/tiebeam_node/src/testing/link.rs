//! A TCP proxy that carries one node's connections to another, and can be cut.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::node::Node;

#[derive(Debug)]
pub(super) struct Link {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) address: SocketAddr,
    pub(super) is_cut: watch::Sender<bool>,
    listener: Option<std::net::TcpListener>,
    /// Keeps the port for a restart of the target, where the OS allows it. It never listens.
    _reservation: Option<Socket>,
}

impl Link {
    /// Binds a port, so that the address is known before either node starts.
    pub(super) fn bind(from: usize, to: usize) -> io::Result<Self> {
        let (listener, reservation) = match bind_reserved() {
            Ok((listener, reservation)) => (listener, Some(reservation)),
            Err(_) => (std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, None),
        };
        Ok(Self {
            from,
            to,
            address: listener.local_addr()?,
            is_cut: watch::Sender::new(false),
            listener: Some(listener),
            _reservation: reservation,
        })
    }

    /// Binds the port again. Fails until the stopped target has closed it.
    pub(super) fn rebind(&mut self) -> io::Result<()> {
        self.listener = Some(std::net::TcpListener::bind(self.address)?);
        Ok(())
    }

    /// Relays on the threads of `target`. The port closes when that node stops, which is how its
    /// peers tell a crash from a partition.
    pub(super) fn open(&mut self, target: &Node) {
        let listener = self
            .listener
            .take()
            .expect("a link is bound before it opens");
        listener
            .set_nonblocking(true)
            .expect("failed to configure a proxy");
        let (port, is_cut) = (target.port(), self.is_cut.subscribe());
        target.spawn_until_stop(|| async move {
            let listener = TcpListener::from_std(listener).expect("failed to register a proxy");
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => drop(tokio::spawn(relay(stream, port, is_cut.clone()))),
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => panic!("a proxy failed to accept a connection: {error}"),
                }
            }
        });
    }
}

fn bind_reserved() -> io::Result<(std::net::TcpListener, Socket)> {
    let reservation = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    reservation.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    reservation.set_reuse_address(true)?;
    let address = reservation
        .local_addr()?
        .as_socket()
        .ok_or(io::ErrorKind::InvalidInput)?;
    Ok((std::net::TcpListener::bind(address)?, reservation))
}

async fn relay(mut client: TcpStream, port: u16, mut is_cut: watch::Receiver<bool>) {
    let copy = async {
        let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    };
    tokio::select! {
        biased;
        Ok(_) = is_cut.wait_for(|is_cut| *is_cut) => {}
        _ = copy => {}
    }
}
