//! The minimum work for calls and casts on a node that speaks the distribution protocol and runs
//! application code off its connection threads: the same signals and encoding, and one thread
//! handoff on each side.
//!
//! There are no processes, monitor tables, limits, timeouts or types, so the results bound what a
//! real node can achieve on this machine.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use tiebeam_node::wire::control::{Control, Target};
use tiebeam_node::wire::flags::Flags;
use tiebeam_node::wire::frame::{Frame, FrameDecoder, FrameEncoder, FrameLimits};
use tiebeam_node::wire::{Atom, Improper, Pid, Reference, Term};
use tokio::sync::oneshot;

use crate::client;

/// Read buffer size, in bytes.
const READ: usize = 64 << 10;

/// Encoded signals waiting to be written.
struct Outbox {
    encoder: FrameEncoder,
    bytes: Vec<u8>,
}

impl Outbox {
    fn new() -> Self {
        Self {
            encoder: FrameEncoder::new(Flags::OFFERED),
            bytes: Vec::new(),
        }
    }

    fn add(&mut self, control: &Control, payload: Option<&Term>) {
        let encoded = self.encoder.encode(control, payload, &mut self.bytes);
        encoded.expect("the signal is small and well-formed");
    }
}

/// Decodes signals until the stream closes, and delivers their payloads.
fn read(mut stream: TcpStream, mut deliver: impl FnMut(Term)) {
    let mut decoder = FrameDecoder::new(Flags::OFFERED, FrameLimits::default());
    let mut bytes = vec![0; READ];
    while let Ok(count @ 1..) = stream.read(&mut bytes) {
        decoder.push(&bytes[..count]);
        while let Ok(Some(frame)) = decoder.next() {
            if let Frame::Message {
                payload: Some(message),
                ..
            } = frame
            {
                deliver(message);
            }
        }
    }
}

fn pid(node: &'static str) -> Pid {
    Pid {
        node: Atom::of(node),
        id: 1,
        serial: 0,
        creation: 1,
    }
}

/// Starts the server.
pub fn serve(port: u16) -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    thread::spawn(move || -> std::io::Result<()> {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let (mailbox, messages) = mpsc::channel();
        let incoming = stream.try_clone()?;
        thread::spawn(move || read(incoming, |message| drop(mailbox.send(message))));
        add(&messages, stream)
    });
    Ok(())
}

/// Sums the numbers in all messages, and flushes the replies whenever the queue is empty.
fn add(messages: &mpsc::Receiver<Term>, mut stream: TcpStream) -> std::io::Result<()> {
    let (me, mut outbox, mut sum) = (pid("server@127.0.0.1"), Outbox::new(), 0);
    while let Ok(first) = messages.recv() {
        for message in std::iter::once(first).chain(messages.try_iter()) {
            let parts = message.as_tuple().unwrap_or_default();
            sum += parts.last().and_then(Term::as_integer).unwrap_or(0);
            if let [_, Term::Tuple(from), _] = parts
                && let [_, tag @ Term::Improper(list)] = from.as_slice()
                && let Some(alias) = list.tail.as_reference().cloned()
            {
                let (from, reply) = (me.clone(), Term::tuple([tag.clone(), Term::from(sum)]));
                outbox.add(&Control::AliasSend { from, alias }, Some(&reply));
            }
        }
        stream.write_all(&outbox.bytes)?;
        outbox.bytes.clear();
    }
    Ok(())
}

/// The client's side of the connection.
struct Link {
    me: Pid,
    server: Atom,
    stream: TcpStream,
    state: Mutex<State>,
    /// Wakes the writer.
    work: Condvar,
}

struct State {
    outbox: Outbox,
    /// Whether the writer was woken, and has not written everything yet.
    writes: bool,
    calls: u32,
    /// The callers, in the order of their replies.
    callers: VecDeque<oneshot::Sender<u64>>,
}

impl Link {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request(&self, state: &mut State, message: &Term) {
        let (from, name) = (self.me.clone(), self.server.clone());
        let control = Control::RegSend { from, name };
        state.outbox.add(&control, Some(message));
    }

    fn wake_writer(&self, mut state: MutexGuard<'_, State>) {
        if !std::mem::replace(&mut state.writes, true) {
            drop(state);
            self.work.notify_one();
        }
    }

    fn write(&self) -> std::io::Result<()> {
        let (mut state, mut bytes) = (self.state(), Vec::new());
        loop {
            state.writes &= !state.outbox.bytes.is_empty();
            let woken = self.work.wait_while(state, |state| !state.writes);
            state = woken.unwrap_or_else(PoisonError::into_inner);
            std::mem::swap(&mut state.outbox.bytes, &mut bytes);
            drop(state);
            (&self.stream).write_all(&bytes)?;
            bytes.clear();
            state = self.state();
        }
    }

    /// Sends a monitor and a request. A lone caller writes them to the socket itself.
    fn start_call(&self, number: u64) -> std::io::Result<(Reference, oneshot::Receiver<u64>)> {
        let (caller, reply) = oneshot::channel();
        let mut state = self.state();
        state.calls += 1;
        let reference = Reference::new(self.me.node.clone(), 1, &[0, state.calls, 0]);
        let monitor = Control::Monitor {
            from: self.me.clone(),
            target: Target::Name(self.server.clone()),
            reference: reference.clone(),
        };
        state.outbox.add(&monitor, None);
        let tag = Term::Improper(Box::new(Improper {
            elements: vec![Term::atom("alias")],
            tail: Term::from(&reference),
        }));
        let from = Term::tuple([Term::from(&self.me), tag]);
        let call = Term::tuple([Term::atom("$gen_call"), from, Term::from(number)]);
        self.request(&mut state, &call);
        state.callers.push_back(caller);
        if state.callers.len() == 1 && !state.writes {
            (&self.stream).write_all(&state.outbox.bytes)?;
            state.outbox.bytes.clear();
        } else {
            self.wake_writer(state);
        }
        Ok((reference, reply))
    }

    fn answer(&self, reply: &Term) {
        let sum = reply
            .as_tuple()
            .and_then(|parts| parts.last()?.as_integer());
        let caller = self.state().callers.pop_front();
        if let Some((caller, sum)) = caller.zip(sum) {
            // The client never cancels a call.
            let _ = caller.send(sum.unsigned_abs());
        }
    }
}

/// Runs the workload and prints the results.
pub async fn measure(port: u16, calls: u64) -> Result<(), Box<dyn Error>> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_nodelay(true)?;
    let incoming = stream.try_clone()?;
    let link = Arc::new(Link {
        me: pid("client@127.0.0.1"),
        server: Atom::of("sum"),
        stream,
        state: Mutex::new(State {
            outbox: Outbox::new(),
            writes: false,
            calls: 0,
            callers: VecDeque::new(),
        }),
        work: Condvar::new(),
    });
    let (reader, writer) = (Arc::clone(&link), Arc::clone(&link));
    thread::spawn(move || read(incoming, |reply| reader.answer(&reply)));
    thread::spawn(move || writer.write());
    client::measure(&link, calls).await
}

impl client::Sum for Arc<Link> {
    async fn call(&self, number: u64) -> Result<u64, String> {
        let (reference, reply) = self.start_call(number).map_err(|error| error.to_string())?;
        let sum = reply.await.map_err(|error| error.to_string())?;
        // The demonitor is sent with the next request.
        let demonitor = Control::Demonitor {
            from: self.me.clone(),
            target: Target::Name(self.server.clone()),
            reference,
        };
        self.state().outbox.add(&demonitor, None);
        Ok(sum)
    }

    fn cast(&self, number: u64) -> Result<(), String> {
        let cast = Term::tuple([Term::atom("$gen_cast"), Term::from(number)]);
        let mut state = self.state();
        self.request(&mut state, &cast);
        self.wake_writer(state);
        Ok(())
    }
}
