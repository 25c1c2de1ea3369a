//! epmd's server side: the table of registered nodes.

use std::collections::{BTreeMap, VecDeque};

use super::{Alive2Response, Entry, MAX_NAME, PortResponse, RESULT_ERROR, Request};

/// Maximum number of registered nodes, far more than a host runs. At about 2 KiB each, a local
/// process that registers names in a loop can consume only 2 MiB.
pub const MAX_REGISTRATIONS: usize = 1024;

/// Maximum number of former names retained, which only DUMP_REQ shows.
pub const MAX_FORMER: usize = 64;

/// The registration table and request handler of an epmd server. Each registration belongs to a
/// socket, identified by a caller-assigned number.
#[derive(Debug)]
pub struct Registrations {
    port: u16,
    creation: u32,
    active: BTreeMap<Vec<u8>, (u64, Entry)>,
    unregistered: VecDeque<(u64, Entry)>,
}

/// The response to a request, and what to do with its socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Write these bytes and keep the socket open, since it now holds a registration. When it
    /// closes, call [`Registrations::unregister`].
    Registered(Vec<u8>),
    /// Write these bytes, if there are any, and close the socket.
    Close(Vec<u8>),
}

impl Registrations {
    /// Creates an empty table for an epmd that listens on `port`. Creations are assigned starting
    /// after `creation`, which should vary between starts, like a timestamp.
    pub fn new(port: u16, creation: u32) -> Registrations {
        Registrations {
            port,
            creation,
            active: BTreeMap::new(),
            unregistered: VecDeque::new(),
        }
    }

    /// Handles a request received on `socket`. `local` means that it arrived on the loopback
    /// interface. Only local clients may register names or request a dump.
    pub fn answer(&mut self, socket: u64, local: bool, request: Request) -> Answer {
        match request {
            Request::Alive2(entry) if local => self.register(socket, entry),
            Request::PortPlease2(name) => Answer::Close(self.lookup(&name).encode()),
            Request::Names => Answer::Close(self.names()),
            Request::Dump if local => Answer::Close(self.dump()),
            // This epmd stops with its host node, which is itself registered.
            Request::Kill if local => Answer::Close(b"NO".to_vec()),
            // OTP's epmd without -relaxed_command_check refuses these requests, too.
            Request::Stop(_) | Request::Alive2(_) | Request::Dump | Request::Kill => {
                Answer::Close(Vec::new())
            }
        }
    }

    /// Removes the registration held by `socket`.
    pub fn unregister(&mut self, socket: u64) {
        let Some(name) = self
            .active
            .iter()
            .find(|(_, (owner, _))| *owner == socket)
            .map(|(name, _)| name.clone())
        else {
            return;
        };
        if let Some(previous) = self.active.remove(&name) {
            self.unregistered.truncate(MAX_FORMER - 1);
            self.unregistered.push_front(previous);
        }
    }

    /// The number of registered nodes.
    pub fn len(&self) -> usize {
        self.active.len()
    }

    /// Whether no node is registered.
    pub fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    fn register(&mut self, socket: u64, entry: Entry) -> Answer {
        if entry.name.is_empty() {
            return Answer::Close(Vec::new());
        }
        let refused = entry.name.len() > MAX_NAME
            || self.active.contains_key(&entry.name)
            || self.active.len() >= MAX_REGISTRATIONS;
        let highest = entry.highest;
        if refused {
            let result = RESULT_ERROR;
            return Answer::Close(Alive2Response::Error { result }.encode(highest));
        }
        // 0 means "any", and 1 to 3 are the creations of old nodes.
        self.creation = self.creation.wrapping_add(1).max(4);
        let creation = match highest {
            6.. => self.creation,
            _ => self.creation % 3 + 1,
        };
        self.active.insert(entry.name.clone(), (socket, entry));
        Answer::Registered(Alive2Response::Ok { creation }.encode(highest))
    }

    fn lookup(&self, name: &[u8]) -> PortResponse {
        match self.active.get(name) {
            Some((_, entry)) => PortResponse::Found(entry.clone()),
            None => PortResponse::Unknown,
        }
    }

    fn names(&self) -> Vec<u8> {
        let mut out = u32::from(self.port).to_be_bytes().to_vec();
        for (name, (_, entry)) in &self.active {
            out.extend_from_slice(b"name ");
            out.extend_from_slice(name);
            out.extend_from_slice(format!(" at port {}\n", entry.port).as_bytes());
        }
        out
    }

    fn dump(&self) -> Vec<u8> {
        let mut out = u32::from(self.port).to_be_bytes().to_vec();
        for (name, (socket, entry)) in &self.active {
            out.extend_from_slice(b"active name     <");
            out.extend_from_slice(name);
            let rest = format!("> at port {}, fd = {socket}\n\0", entry.port);
            out.extend_from_slice(rest.as_bytes());
        }
        for (socket, entry) in &self.unregistered {
            out.extend_from_slice(b"old/unused name <");
            out.extend_from_slice(&entry.name);
            let rest = format!(">, port = {}, fd = {socket} \n\0", entry.port);
            out.extend_from_slice(rest.as_bytes());
        }
        out
    }
}
