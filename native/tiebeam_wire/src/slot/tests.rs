//! Tests each transition, then every interleaving of two nodes' messages.

use std::collections::{HashSet, VecDeque};
use std::mem;

use super::*;

const X: ConnectionId = ConnectionId(1);
const Y: ConnectionId = ConnectionId(2);
const Z: ConnectionId = ConnectionId(3);

/// The slot of `peer` in each state, owned by `X` where there is an owner and `Y` where there is a
/// connection.
fn tables(name: &str, peer: &str) -> [(&'static str, SlotTable); 4] {
    let none = SlotTable::new(name);
    let mut pending = none.clone();
    assert_eq!(pending.outgoing(peer, X), Outgoing::Dial);
    let mut up = none.clone();
    assert_eq!(up.incoming(peer, Y), Incoming::Ok);
    assert_eq!(up.completed(peer, Y), Completed::Up);
    let mut up_pending = up.clone();
    assert_eq!(up_pending.incoming(peer, X), Incoming::Alive);
    [
        ("none", none),
        ("pending", pending),
        ("up", up),
        ("up_pending", up_pending),
    ]
}

#[test]
fn outgoing_transitions_match_table() {
    for (state, mut table) in tables("m@h", "a@h") {
        let (outcome, is_owner) = match state {
            "none" => (Outgoing::Dial, true),
            "up" => (Outgoing::Up(Y), false),
            _ => (Outgoing::Wait, false),
        };
        assert_eq!(table.outgoing("a@h", Z), outcome, "{state}");
        assert_eq!(table.alive_reply("a@h", Z), is_owner, "{state}");
    }
}

#[test]
fn incoming_transitions_match_table() {
    // `Z@h` is less than `a@h` is less than `m@h` is less than `z@h`.
    for (peer, on_pending) in [
        ("a@h", Incoming::Nok),
        ("Z@h", Incoming::Nok),
        ("z@h", Incoming::OkSimultaneous { abandon: X }),
        ("m@h1", Incoming::OkSimultaneous { abandon: X }),
    ] {
        for (state, mut table) in tables("m@h", peer) {
            let before = table.clone();
            let (outcome, take_over) = match state {
                "none" => (Incoming::Ok, TakeOver::Ready),
                "pending" if on_pending == Incoming::Nok => (on_pending, TakeOver::Lost),
                "pending" => (on_pending, TakeOver::Ready),
                "up" => (Incoming::Alive, TakeOver::Close(Y)),
                _ => (Incoming::Refuse, TakeOver::Lost),
            };
            assert_eq!(table.incoming(peer, Z), outcome, "{state} {peer}");
            assert_eq!(table.take_over(peer, Z), take_over, "{state} {peer}");
            if matches!(outcome, Incoming::Nok | Incoming::Refuse) {
                assert_eq!(table, before, "{state} {peer}");
            }
        }
    }
}

#[test]
fn only_owner_completes_or_fails() {
    for (state, table) in tables("m@h", "z@h") {
        for attempt in [X, Y, Z] {
            let mut completed = table.clone();
            let mut failed = table.clone();
            let (done, lost) = match (state, attempt) {
                ("pending", X) => (Completed::Up, Failed::Freed),
                // The older connection has to be taken down first.
                ("up_pending", X) => (Completed::Lost, Failed::StillUp(Y)),
                _ => (Completed::Lost, Failed::NotOwner),
            };
            assert_eq!(
                completed.completed("z@h", attempt),
                done,
                "{state} {attempt}"
            );
            assert_eq!(failed.failed("z@h", attempt), lost, "{state} {attempt}");
            match lost {
                Failed::Freed => assert!(failed.is_free("z@h")),
                Failed::StillUp(_) => assert_eq!(failed.outgoing("z@h", Z), Outgoing::Up(Y)),
                Failed::NotOwner => assert_eq!(failed, table),
            }
        }
    }
}

#[test]
fn down_transitions_match_table() {
    for (state, table) in tables("m@h", "z@h") {
        for connection in [X, Y, Z] {
            let mut table = table.clone();
            let outcome = match (state, connection) {
                ("up", Y) => Down::Freed,
                ("up_pending", Y) => Down::Pending(X),
                _ => Down::NotUp,
            };
            assert_eq!(
                table.down("z@h", connection),
                outcome,
                "{state} {connection}"
            );
        }
    }
}

#[test]
fn new_connection_replaces_old_one() {
    let mut table = SlotTable::new("m@h");
    assert_eq!(table.incoming("a@h", X), Incoming::Ok);
    assert_eq!(table.completed("a@h", X), Completed::Up);
    assert_eq!(table.incoming("a@h", Y), Incoming::Alive);
    assert_eq!(table.connection("a@h"), Some(X));
    assert_eq!(table.take_over("a@h", Y), TakeOver::Close(X));
    assert_eq!(table.down("a@h", X), Down::Pending(Y));
    assert_eq!(table.take_over("a@h", Y), TakeOver::Ready);
    assert_eq!(table.completed("a@h", Y), Completed::Up);
    assert_eq!(table.connection("a@h"), Some(Y));
    assert_eq!(
        table.down("a@h", X),
        Down::NotUp,
        "a late end of the old one"
    );
    assert_eq!(table.down("a@h", Y), Down::Freed);
    assert!(table.is_free("a@h"));
}

/// After `nok` the attempt keeps the slot without a socket, and the peer's own connection takes it.
#[test]
fn incoming_connection_takes_slot_after_nok() {
    let (mut small, mut large) = (SlotTable::new("a@h"), SlotTable::new("z@h"));
    assert_eq!(small.outgoing("z@h", X), Outgoing::Dial);
    assert_eq!(large.outgoing("a@h", Y), Outgoing::Dial);
    assert_eq!(large.incoming("a@h", Z), Incoming::Nok);
    assert_eq!(small.outgoing("z@h", Z), Outgoing::Wait);
    assert_eq!(
        small.incoming("z@h", Z),
        Incoming::OkSimultaneous { abandon: X }
    );
    assert_eq!(small.failed("z@h", X), Failed::NotOwner);
    assert_eq!(small.completed("z@h", Z), Completed::Up);
    assert_eq!(large.completed("a@h", Y), Completed::Up);
}

/// A message on a socket, in order. `Closed` is the end of the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Message {
    Name,
    Go,
    Nok,
    Alive,
    True,
    False,
    Reply,
    Ack,
    Closed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Side {
    SentName,
    AwaitGo,
    AwaitAck,
    /// Received `nok`: the socket is closed, but the attempt still owns the slot.
    AwaitPeer,
    AwaitName,
    AwaitStatusReply,
    AwaitReply,
    Up,
    Closed,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Endpoint {
    id: ConnectionId,
    side: Side,
    inbox: VecDeque<Message>,
}

/// Two nodes and the sockets between them. A socket has an end at each node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    tables: [SlotTable; 2],
    sockets: Vec<[Endpoint; 2]>,
    dials_left: [u8; 2],
    waiting: [bool; 2],
    reported_failure: [bool; 2],
    /// Attempts that lost their slot but run until the driver stops their task.
    abandoned: Vec<(usize, ConnectionId)>,
    next_id: u64,
    rules: Rules,
}

/// Driver behaviours. The explorer must detect the faulty ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Rules {
    Otp,
    NokIsAFailure,
    AliveIsAlwaysTrue,
}

#[derive(Debug, Clone, Copy)]
enum Choice {
    Dial(usize),
    Deliver { socket: usize, to: usize },
    Stop(usize),
}

const NAMES: [&str; 2] = ["a@h", "z@h"];

impl World {
    fn new(dials_left: [u8; 2], rules: Rules) -> World {
        World {
            tables: NAMES.map(SlotTable::new),
            sockets: Vec::new(),
            dials_left,
            waiting: [false; 2],
            reported_failure: [false; 2],
            abandoned: Vec::new(),
            next_id: 1,
            rules,
        }
    }

    /// Gives `node` a stale connection: its peer has restarted, and the EOF is still in flight.
    fn with_stale_connection(mut self, node: usize) -> World {
        let id = self.draw();
        assert_eq!(
            self.tables[node].incoming(NAMES[1 - node], id),
            Incoming::Ok
        );
        assert_eq!(
            self.tables[node].completed(NAMES[1 - node], id),
            Completed::Up
        );
        let end = |side| Endpoint {
            id,
            side,
            inbox: VecDeque::new(),
        };
        let mut socket = [end(Side::Closed), end(Side::Closed)];
        socket[node].side = Side::Up;
        socket[node].inbox.push_back(Message::Closed);
        self.sockets.push(socket);
        self
    }

    fn draw(&mut self) -> ConnectionId {
        self.next_id += 1;
        ConnectionId(self.next_id)
    }

    fn choices(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        for node in 0..2 {
            if self.dials_left[node] > 0 {
                choices.push(Choice::Dial(node));
            }
        }
        for (socket, endpoints) in self.sockets.iter().enumerate() {
            for (to, end) in endpoints.iter().enumerate() {
                if !end.inbox.is_empty() {
                    choices.push(Choice::Deliver { socket, to });
                }
            }
        }
        choices.extend((0..self.abandoned.len()).map(Choice::Stop));
        choices
    }

    fn take(&mut self, choice: Choice) {
        match choice {
            Choice::Dial(node) => self.dial(node),
            Choice::Stop(at) => {
                let (node, id) = self.abandoned.swap_remove(at);
                self.stop(node, id);
            }
            Choice::Deliver { socket, to } => {
                let message = self.sockets[socket][to].inbox.pop_front().unwrap();
                if self.sockets[socket][to].side != Side::Closed {
                    self.receive(socket, to, message);
                }
            }
        }
    }

    fn dial(&mut self, node: usize) {
        self.dials_left[node] -= 1;
        let id = self.draw();
        match self.tables[node].outgoing(NAMES[1 - node], id) {
            Outgoing::Up(_) => return,
            Outgoing::Wait => {}
            Outgoing::Dial => {
                let accept = self.draw();
                let end = |id, side| Endpoint {
                    id,
                    side,
                    inbox: VecDeque::new(),
                };
                let mut socket = [end(accept, Side::AwaitName), end(accept, Side::AwaitName)];
                socket[node] = end(id, Side::SentName);
                socket[1 - node].inbox.push_back(Message::Name);
                self.sockets.push(socket);
            }
        }
        self.waiting[node] = true;
    }

    fn send(&mut self, socket: usize, from: usize, message: Message) {
        self.sockets[socket][1 - from].inbox.push_back(message);
    }

    fn proceed(&mut self, socket: usize, node: usize, side: Side) {
        self.sockets[socket][node].side = side;
    }

    fn close(&mut self, socket: usize, node: usize) {
        self.proceed(socket, node, Side::Closed);
        self.send(socket, node, Message::Closed);
    }

    /// Closes the endpoint with this ID on `node`.
    fn stop(&mut self, node: usize, id: ConnectionId) {
        let at = |endpoints: &[Endpoint; 2]| {
            endpoints[node].id == id && endpoints[node].side != Side::Closed
        };
        if let Some(socket) = self.sockets.iter().position(at) {
            self.close(socket, node);
        }
    }

    fn fail(&mut self, socket: usize, node: usize) {
        let id = self.sockets[socket][node].id;
        match self.tables[node].failed(NAMES[1 - node], id) {
            Failed::Freed => self.reported_failure[node] |= mem::take(&mut self.waiting[node]),
            Failed::StillUp(_) => self.waiting[node] = false,
            Failed::NotOwner => {}
        }
        self.close(socket, node);
    }

    fn complete(&mut self, socket: usize, node: usize) {
        let id = self.sockets[socket][node].id;
        match self.tables[node].completed(NAMES[1 - node], id) {
            Completed::Up => {
                self.waiting[node] = false;
                self.proceed(socket, node, Side::Up);
            }
            Completed::Lost => self.close(socket, node),
        }
    }

    fn receive(&mut self, socket: usize, node: usize, message: Message) {
        let Endpoint { id, side, .. } = self.sockets[socket][node];
        let peer = NAMES[1 - node];
        match (side, message) {
            (Side::AwaitName, Message::Name) => match self.tables[node].incoming(peer, id) {
                outcome @ (Incoming::Ok | Incoming::OkSimultaneous { .. }) => {
                    if let Incoming::OkSimultaneous { abandon } = outcome {
                        self.abandoned.push((node, abandon));
                    }
                    self.send(socket, node, Message::Go);
                    self.proceed(socket, node, Side::AwaitReply);
                }
                Incoming::Nok => {
                    self.send(socket, node, Message::Nok);
                    self.close(socket, node);
                }
                Incoming::Alive => {
                    self.send(socket, node, Message::Alive);
                    self.proceed(socket, node, Side::AwaitStatusReply);
                }
                Incoming::Refuse => self.close(socket, node),
            },
            (Side::AwaitStatusReply, Message::True) => {
                self.send(socket, node, Message::Go);
                self.proceed(socket, node, Side::AwaitReply);
            }
            (Side::AwaitStatusReply, Message::False) => self.fail(socket, node),
            (Side::AwaitReply, Message::Reply) => {
                if let TakeOver::Close(old) = self.tables[node].take_over(peer, id) {
                    self.stop(node, old);
                    assert_eq!(self.tables[node].down(peer, old), Down::Pending(id));
                }
                match self.tables[node].take_over(peer, id) {
                    TakeOver::Ready => {
                        self.send(socket, node, Message::Ack);
                        self.complete(socket, node);
                    }
                    _ => self.close(socket, node),
                }
            }
            (Side::SentName, Message::Go) | (Side::AwaitGo, Message::Go) => {
                self.send(socket, node, Message::Reply);
                self.proceed(socket, node, Side::AwaitAck);
            }
            (Side::SentName, Message::Nok) if self.rules == Rules::NokIsAFailure => {
                self.fail(socket, node)
            }
            (Side::SentName, Message::Nok) => self.proceed(socket, node, Side::AwaitPeer),
            (Side::SentName, Message::Alive) => {
                let yes = self.tables[node].alive_reply(peer, id)
                    || self.rules == Rules::AliveIsAlwaysTrue;
                if yes {
                    self.send(socket, node, Message::True);
                    self.proceed(socket, node, Side::AwaitGo);
                } else {
                    self.send(socket, node, Message::False);
                    self.fail(socket, node);
                }
            }
            (Side::AwaitAck, Message::Ack) => self.complete(socket, node),
            (Side::AwaitPeer, Message::Closed) => {}
            (Side::Up, Message::Closed) => {
                self.tables[node].down(peer, id);
                self.proceed(socket, node, Side::Closed);
            }
            (_, Message::Closed) => self.fail(socket, node),
            (side, message) => panic!("{message:?} in {side:?}: {self:?}"),
        }
    }

    /// Invariant: each node has at most one connection, the one in its table.
    fn check(&self) -> Result<(), String> {
        for node in 0..2 {
            let up: Vec<_> = self
                .sockets
                .iter()
                .filter(|endpoints| endpoints[node].side == Side::Up)
                .map(|endpoints| endpoints[node].id)
                .collect();
            let known: Vec<_> = self.tables[node]
                .connection(NAMES[1 - node])
                .into_iter()
                .collect();
            if up != known {
                return Err(format!(
                    "{} has {up:?}, its table {known:?}: {self:?}",
                    NAMES[node]
                ));
            }
        }
        Ok(())
    }

    /// Final state: both nodes share exactly one connection, and no waiter saw a failure.
    fn check_end(&self) -> Result<(), String> {
        let both_up = |endpoints: &&[Endpoint; 2]| endpoints.iter().all(|end| end.side == Side::Up);
        if self.sockets.iter().filter(both_up).count() != 1 {
            return Err(format!("not connected: {self:?}"));
        }
        if self.reported_failure != [false; 2] || self.waiting != [false; 2] {
            return Err(format!("a caller got a wrong answer or none: {self:?}"));
        }
        Ok(())
    }
}

/// Explores every interleaving of dials, deliveries and stops, up to the first violation.
fn explore(start: World) -> Result<(), String> {
    let mut seen = HashSet::new();
    let mut terminal_states = 0;
    let mut stack = vec![start];
    while let Some(world) = stack.pop() {
        world.check()?;
        let choices = world.choices();
        if choices.is_empty() {
            world.check_end()?;
            terminal_states += 1;
        }
        for choice in choices {
            let mut next = world.clone();
            next.take(choice);
            if seen.insert(next.clone()) {
                stack.push(next);
            }
        }
    }
    assert!(terminal_states > 0);
    Ok(())
}

#[test]
fn simultaneous_dials_yield_one_connection() {
    for dials in [[1, 0], [0, 1], [1, 1], [2, 1], [1, 2], [2, 2], [3, 3]] {
        explore(World::new(dials, Rules::Otp)).unwrap();
    }
}

/// One node was killed and restarted while the other still believes that it is connected.
#[test]
fn restarted_node_reconnects() {
    for stale_at in 0..2 {
        // The restarted node dials at least once: the other node may not notice that it has to.
        for others in 0..3 {
            let mut dials = [2; 2];
            dials[stale_at] = others;
            explore(World::new(dials, Rules::Otp).with_stale_connection(stale_at)).unwrap();
        }
    }
}

/// The explorer finds the effects of the two classic mistakes.
#[test]
fn known_mutants_are_caught() {
    let violation = explore(World::new([1, 1], Rules::NokIsAFailure)).unwrap_err();
    assert!(violation.starts_with("a caller got"), "{violation}");
    let violation = explore(World::new([1, 1], Rules::AliveIsAlwaysTrue)).unwrap_err();
    assert!(violation.starts_with("not connected"), "{violation}");
}
