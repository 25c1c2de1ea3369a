//! State machine tests with a scripted peer: message traces from OTP 25, and peer faults.

use super::*;
use crate::otp::global::messages::{Op, default_method};

/// A scripted exchange. The peer is `b@h` and this node is `a@h`, so this node resolves conflicts.
struct Script {
    machine: Machine,
    now: u64,
    actions: Vec<Action>,
    my_tag: i64,
}

fn term(text: &str) -> Term {
    Term::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn pid(text: &str) -> Pid {
    match term(text) {
        Term::Pid(pid) => pid,
        other => panic!("{other} is no pid"),
    }
}

/// The hello of `b@h`.
fn hello_of_b(tag: i64) -> String {
    format!("{{init_connect,{{8,{tag}}},b@h,{{locker,no_longer_a_pid,#{{}},{LOCKER_B}}}}}")
}

fn b() -> Atom {
    Atom::of("b@h")
}

fn name(name: &'static str, process: &str) -> NameEntry {
    NameEntry {
        name: Term::atom(name),
        pid: pid(process),
        method: default_method(),
    }
}

const LOCKER_A: &str = "#Pid<a@h,2,0,1>";
const LOCKER_B: &str = "#Pid<b@h,64,0,1>";
const REGISTRAR_B: &str = "#Pid<b@h,65,0,1>";

impl Script {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings {
            node: Atom::of("a@h"),
            name_server: pid("#Pid<a@h,1,0,1>"),
            locker: pid(LOCKER_A),
            registrar: pid("#Pid<a@h,3,0,1>"),
            connect_all: true,
            prevent_overlapping_partitions: true,
            rejoin: false,
            creation: 77,
            seed: 1,
        };
        change(&mut settings);
        Self {
            machine: Machine::new(settings),
            now: 0,
            actions: Vec::new(),
            my_tag: 0,
        }
    }

    fn event(&mut self, event: Event) -> &mut Self {
        let now = Instant::from_millis(self.now);
        self.actions = self.machine.step(now, event);
        self
    }

    fn plain(&mut self, text: &str) -> &mut Self {
        let text = text.replace("#T", &self.my_tag.to_string());
        let message = Message::from_plain(term(&text)).expect("well formed");
        self.event(Event::Received(message))
    }

    /// In the text, `#T` stands for the local session tag.
    fn cast(&mut self, text: &str) -> &mut Self {
        let text = text.replace("#T", &self.my_tag.to_string());
        let message = Message::from_cast(term(&text)).expect("well formed");
        self.event(Event::Received(message.expect("of this protocol")))
    }

    fn after(&mut self, millis: u64) -> &mut Self {
        self.now += millis;
        self.event(Event::Woke)
    }

    fn request(&mut self, from: &str, request: &str) -> Term {
        let request = NameServerRequest::from_term(term(request)).expect("well formed");
        let (request_id, from) = (RequestId(9), pid(from));
        self.event(Event::Request {
            request_id,
            from,
            request,
        });
        let reply = self.actions.iter().find_map(|action| match action {
            Action::Reply { reply, .. } => Some(reply.clone()),
            _ => None,
        });
        reply.expect("an answer at once")
    }

    /// The messages sent to a node, with casts unwrapped.
    fn sent(&self, to: &str) -> Vec<Term> {
        let sent = self.actions.iter().filter_map(|action| match action {
            Action::Cast { node, message, .. } if *node == *to => Some(match message.as_tuple() {
                Some([tag, message]) if tag.is_atom("$gen_cast") => message.clone(),
                _ => message.clone(),
            }),
            _ => None,
        });
        sent.collect()
    }

    #[track_caller]
    fn expect_sent(&mut self, to: &str, messages: &[&str]) -> &mut Self {
        let tag = self.my_tag.to_string();
        let expected: Vec<Term> = messages
            .iter()
            .map(|text| term(&text.replace("#T", &tag)))
            .collect();
        assert_eq!(self.sent(to), expected);
        self
    }

    /// The pending calls and their requests.
    fn calls(&self) -> Vec<(CallId, Actor, String)> {
        let calls = self.actions.iter().filter_map(|action| match action {
            Action::Call {
                call,
                from,
                node,
                request,
                ..
            } => Some((*call, *from, format!("{node} {}", request.to_term()))),
            _ => None,
        });
        calls.collect()
    }

    /// Replies to the only pending call.
    #[track_caller]
    fn reply(&mut self, request: &str, reply: Option<&str>) -> &mut Self {
        let calls = self.calls();
        let [(call, from, actual)] = calls.as_slice() else {
            panic!("expected a call of {request}, got {calls:?}")
        };
        assert_eq!(actual, request);
        self.event(Event::Reply {
            from: *from,
            call: *call,
            reply: reply.map(term),
        })
    }

    fn exchange_hellos(&mut self) -> &mut Self {
        self.event(Event::NodeUp(b()));
        self.record_tag();
        self.cast(&hello_of_b(-5))
    }

    /// Returns the number of hellos sent in response to the last event.
    fn hellos(&self) -> usize {
        let sent = self.sent("b@h");
        let hellos = sent.iter().filter_map(|message| message.as_tuple());
        hellos
            .filter(|message| message[0].is_atom("init_connect"))
            .count()
    }

    fn record_tag(&mut self) {
        for hello in self.sent("b@h") {
            if let Some([kind, version, ..]) = hello.as_tuple()
                && kind.is_atom("init_connect")
            {
                let tag = &version.as_tuple().expect("a version")[1];
                self.my_tag = tag.as_integer().expect("a tag");
            }
        }
    }

    /// Acquires the lock on this side, and notifies the peer.
    fn acquire_lock(&mut self) -> &mut Self {
        let lock = format!("b@h {{set_lock,{{global,[{LOCKER_A},{LOCKER_B}]}}}}");
        self.exchange_hellos().after(200).reply(&lock, Some("true"))
    }

    fn del_lock() -> String {
        format!("b@h {{del_lock,{{global,[{LOCKER_A},{LOCKER_B}]}}}}")
    }

    /// Merges the two nodes into one cluster.
    fn joined(&mut self) -> &mut Self {
        self.acquire_lock()
            .cast(&format!("{{lock_set,{LOCKER_B},true,[],#T}}"));
        self.cast("{exchange,b@h,[],[],#T}");
        self.cast("{resolved,b@h,[],[],unused,[],#T}");
        self.reply(&Self::del_lock(), Some("true"));
        assert!(self.machine.locks.is_empty() && self.machine.sessions.is_empty());
        self
    }

    fn known(&self) -> Vec<String> {
        self.machine.known.keys().map(Atom::to_string).collect()
    }

    fn lost_reports(&self, to: &str) -> usize {
        let sent = self.sent(to);
        let report = |term: &&Term| {
            term.as_tuple()
                .is_some_and(|t| t[0].is_atom("lost_connection"))
        };
        sent.iter().filter(report).count()
    }

    fn disconnects(&self) -> bool {
        self.actions.contains(&Action::Disconnect { node: b() })
    }
}

/// A trace of two OTP 25.2.3 nodes connecting, with a name on each side. This side initiates.
#[test]
fn two_nodes_synchronize() {
    let mut script = Script::new();
    let ours = name("ours", "#Pid<a@h,9,0,1>");
    let change = Change::Register(ours);
    let request_id = RequestId(1);
    script.event(Event::Change { request_id, change });
    assert!(script.actions.contains(&Action::Changed {
        request_id,
        outcome: Outcome::Done
    }));

    script.event(Event::NodeUp(b())).record_tag();
    let hello =
        format!("{{init_connect,{{8,#T}},a@h,{{locker,no_longer_a_pid,#{{}},{LOCKER_A}}}}}");
    script.expect_sent("b@h", &[&hello]);
    script
        .cast(&format!(
            "{{init_connect,{{8,-5}},b@h,{{locker,no_longer_a_pid,#{{}},{LOCKER_B}}}}}"
        ))
        .expect_sent("b@h", &["{init_connect_ack,a@h,-5,#T}"])
        .plain("{init_connect_ack,b@h,#T,-5}")
        .expect_sent("b@h", &[]);

    script.after(199).expect_sent("b@h", &[]);
    assert!(script.calls().is_empty());
    let lock = format!("{{global,[{LOCKER_A},{LOCKER_B}]}}");
    script
        .after(1)
        .reply(&format!("b@h {{set_lock,{lock}}}"), Some("true"))
        .expect_sent("b@h", &[&format!("{{lock_set,{LOCKER_A},true,[],-5}}")])
        .cast(&format!("{{lock_set,{LOCKER_B},true,[],#T}}"))
        .expect_sent(
            "b@h",
            &["{exchange,a@h,[{ours,#Pid<a@h,9,0,1>,fun global:random_exit_name/3}],[],-5}"],
        )
        .cast("{exchange,b@h,[{theirs,#Pid<b@h,9,0,1>,fun m:f/3}],[],#T}")
        .expect_sent("b@h", &["{resolved,a@h,[],[],unused,[],-5}"])
        .cast("{resolved,b@h,[],[],unused,[],#T}");
    assert_eq!(script.known(), ["b@h"]);
    let watched = script.actions.iter().any(
        |action| matches!(action, Action::Watch { pid: p, .. } if *p == pid("#Pid<b@h,9,0,1>")),
    );
    assert!(watched, "{:?}", script.actions);
    script.reply(&format!("b@h {{del_lock,{lock}}}"), Some("true"));
    assert!(script.machine.locks.is_empty());
    assert_eq!(script.machine.names.all().len(), 2);
    assert_eq!(script.request(REGISTRAR_B, "get_synced"), term("[b@h]"));
}

/// A node outside the session learns of the new node while the lock is held.
#[test]
fn third_node_learns_of_joiner() {
    let mut script = Script::new();
    script.joined();
    let lock = "{global,[#Pid<b@h,64,0,1>,#Pid<c@h,64,0,1>]}";
    assert_eq!(
        script.request(LOCKER_B, &format!("{{set_lock,{lock}}}")),
        term("true")
    );
    script.cast(&format!(
        "{{new_nodes,b@h,[{{insert,{{new,#Pid<c@h,9,0,1>,fun m:f/3}}}}],[],[{{c@h,8}}],[{{vsn,8}},{{lock,{lock}}}]}}"
    ));
    let node = Atom::of("c@h");
    assert!(
        script
            .actions
            .contains(&Action::Connect { node: node.clone() })
    );
    assert_eq!(script.known(), ["b@h", "c@h"]);
    assert!(script.machine.names.pid(&Term::atom("new")).is_some());
    script
        .event(Event::Connected { node, up: true })
        .expect_sent("c@h", &["{in_sync,a@h,true}"]);
    script
        .event(Event::NodeUp(Atom::of("c@h")))
        .expect_sent("c@h", &[]);
    script.cast("{in_sync,c@h,true}");
    assert_eq!(script.request(LOCKER_B, "get_synced"), term("[b@h,c@h]"));
}

#[test]
fn unreachable_node_is_lost() {
    let mut script = Script::new();
    script.joined();
    script.cast("{new_nodes,b@h,[],[],[{c@h,8}],[{vsn,8}]}");
    let failed = Event::Connected {
        node: Atom::of("c@h"),
        up: false,
    };
    let connect = Action::Connect {
        node: Atom::of("c@h"),
    };
    for _ in 1..DIALS_MAX {
        script.event(failed.clone());
        assert_eq!(script.known(), ["b@h", "c@h"]);
        assert!(script.actions.is_empty());
        script.after(1600);
        assert_eq!(script.actions, std::slice::from_ref(&connect));
    }
    script.event(failed);
    assert_eq!(script.known(), ["b@h"]);
    assert_eq!(script.lost_reports("b@h"), 1);
}

#[test]
fn incoming_connection_during_failed_dial_is_notified() {
    let mut script = Script::new();
    script.joined();
    script.cast("{new_nodes,b@h,[],[],[{c@h,8}],[{vsn,8}]}");
    let (node, up) = (Atom::of("c@h"), false);
    script.event(Event::Connected { node, up });
    script
        .event(Event::NodeUp(Atom::of("c@h")))
        .expect_sent("c@h", &["{in_sync,a@h,true}"]);
    script.after(60_000);
    assert_eq!(script.known(), ["b@h", "c@h"]);
}

/// A `new_nodes` that arrives after the lock holder went down is stale: the other nodes have undone
/// it.
#[test]
fn name_exchange_requires_original_lock() {
    let insert = |lock: &str| {
        format!(
            "{{new_nodes,b@h,[{{insert,{{n,#Pid<b@h,9,0,1>,fun m:f/3}}}}],[],[],[{{vsn,8}},{{lock,{{global,{lock}}}}}]}}"
        )
    };
    let has_name = |script: &Script| script.machine.names.pid(&Term::atom("n")).is_some();

    let mut script = Script::new();
    script.cast(&insert("one"));
    assert!(has_name(&script), "no lock, and none was lost");

    let mut script = Script::new();
    script.request(LOCKER_B, "{set_lock,{global,other}}");
    script.cast(&insert("one"));
    assert!(!has_name(&script), "another lock");
    script.cast(&insert("other"));
    assert!(has_name(&script), "the same lock");

    let mut script = Script::new();
    script.request(LOCKER_B, "{set_lock,{global,one}}");
    let watch = script.actions.iter().find_map(|action| match action {
        Action::Watch { watch, .. } => Some(*watch),
        _ => None,
    });
    script.event(Event::Down(watch.expect("a lock is watched")));
    script.cast(&insert("one"));
    assert!(!has_name(&script), "the lock was lost");
}

#[test]
fn registration_requires_lock() {
    let mut script = Script::new();
    let register = "{register,n,#Pid<b@h,9,0,1>,fun m:f/3}";
    script.request(LOCKER_B, &format!("{{set_lock,{{global,{LOCKER_B}}}}}"));
    // A late message, whose sender has lost the lock since.
    assert_eq!(script.request(REGISTRAR_B, register), term("yes"));
    assert_eq!(script.machine.names.pid(&Term::atom("n")), None);
    assert_eq!(script.request(LOCKER_B, register), term("yes"));
    assert!(script.machine.names.pid(&Term::atom("n")).is_some());
    assert_eq!(script.request(LOCKER_B, "{unregister,n}"), term("ok"));
    assert_eq!(script.machine.names.pid(&Term::atom("n")), None);
}

#[test]
fn lock_is_shared_per_requester() {
    let mut script = Script::new();
    assert_eq!(script.request(LOCKER_B, "{set_lock,{r,x}}"), term("true"));
    assert_eq!(script.request(LOCKER_B, "{set_lock,{r,x}}"), term("true"));
    assert_eq!(
        script.request(REGISTRAR_B, "{set_lock,{r,x}}"),
        term("true")
    );
    assert_eq!(
        script.request(REGISTRAR_B, "{set_lock,{r,y}}"),
        term("false")
    );
    assert_eq!(script.request(LOCKER_B, "{del_lock,{r,y}}"), term("true"));
    assert_eq!(script.request(LOCKER_B, "{del_lock,{r,x}}"), term("true"));
    assert_eq!(
        script.request(REGISTRAR_B, "{set_lock,{r,y}}"),
        term("false")
    );
    assert_eq!(
        script.request(REGISTRAR_B, "{del_lock,{r,x}}"),
        term("true")
    );
    assert!(script.machine.locks.is_empty());
}

/// A locker without a session sends its refusal directly to the other locker.
#[test]
fn locker_without_session_is_rejected() {
    let mut script = Script::new();
    script.exchange_hellos();
    script.cast("{in_sync,b@h,true}");
    script.event(Event::LockerReceived(Message::LockSet {
        locker: pid(LOCKER_B),
        set: true,
        known: Vec::new(),
        tag: None,
    }));
    let message = term(&format!("{{lock_set,{LOCKER_A},false,[]}}"));
    assert_eq!(
        script.actions,
        [Action::Send {
            from: Actor::Locker,
            to: pid(LOCKER_B),
            message
        }]
    );
}

#[test]
fn rejecting_locker_releases_lock() {
    let mut script = Script::new();
    script.acquire_lock();
    assert!(!script.machine.locks.is_empty());
    script.event(Event::LockerReceived(Message::LockSet {
        locker: pid(LOCKER_B),
        set: false,
        known: Vec::new(),
        tag: None,
    }));
    script.reply(&Script::del_lock(), Some("true"));
    assert!(script.machine.locks.is_empty());
    // The lock is retried.
    let lock = format!("b@h {{set_lock,{{global,[{LOCKER_A},{LOCKER_B}]}}}}");
    script.after(200).reply(&lock, Some("true"));
    assert!(!script.machine.locks.is_empty());
}

#[test]
fn rejected_lock_is_released_and_retried() {
    let mut script = Script::new();
    let lock = format!("b@h {{set_lock,{{global,[{LOCKER_A},{LOCKER_B}]}}}}");
    script
        .exchange_hellos()
        .after(200)
        .reply(&lock, Some("false"));
    assert!(
        script.machine.locks.is_empty(),
        "this node is the boss of one"
    );
    script.expect_sent("b@h", &[]);
    script.after(200).reply(&lock, None);
    // A node that is down cannot veto; its nodedown follows.
    script.event(Event::NodeDown(b()));
    assert!(script.machine.locks.is_empty());
}

#[test]
fn initiating_peer_gets_reply() {
    let mut script = Script::new();
    script
        .exchange_hellos()
        .cast(&format!("{{lock_set,{LOCKER_B},true,[],#T}}"))
        .expect_sent(
            "b@h",
            &[
                &format!("{{lock_set,{LOCKER_A},true,[],-5}}"),
                "{exchange,a@h,[],[],-5}",
            ],
        );
    // The peer cancels, so the lock is released.
    script.plain("{cancel_connect,b@h,#T}");
    assert!(script.machine.locks.is_empty());
    // A new session begins.
    script.after(100);
    assert_eq!(script.hellos(), 1);
}

/// The session ends while the lock is being taken. The peer must not wait with its own lock held.
#[test]
fn expired_session_is_rejected() {
    let lock = format!("b@h {{set_lock,{{global,[{LOCKER_A},{LOCKER_B}]}}}}");
    let mut script = Script::new();
    script.exchange_hellos().after(200);
    let calls = script.calls();
    assert_eq!(calls[0].2, lock);
    script.cast("{in_sync,b@h,true}");
    let (call, from) = (calls[0].0, Actor::Locker);
    let reply = Some(term("true"));
    script
        .event(Event::Reply { from, call, reply })
        .expect_sent("b@h", &[&format!("{{lock_set,{LOCKER_A},false,[],-5}}")]);
    script.reply(&Script::del_lock(), Some("true"));
    assert!(script.machine.locks.is_empty());
    assert!(!script.machine.locker.is_locking());
}

#[test]
fn stale_session_messages_are_ignored() {
    let mut script = Script::new();
    script.exchange_hellos();
    for text in [
        "{exchange,b@h,[],[],1}",
        "{resolved,b@h,[{insert,{n,#Pid<b@h,9,0,1>,fun m:f/3}}],[{c@h,8}],unused,[],1}",
        "{lock_set,#Pid<b@h,64,0,1>,true,[],1}",
    ] {
        script.cast(text).expect_sent("b@h", &[]);
    }
    script
        .plain("{cancel_connect,b@h,1}")
        .expect_sent("b@h", &[]);
    assert!(script.known().is_empty());
    assert!(script.machine.sessions.contains_key(&b()));
}

#[test]
fn second_hello_restarts_session() {
    let mut script = Script::new();
    script.exchange_hellos();
    let before = script.my_tag;
    script.cast(&hello_of_b(-4));
    script.expect_sent("b@h", &["{cancel_connect,a@h,-4}"]);
    // The peer restarts too. Its messages about the old session get no reply.
    script.cast(&hello_of_b(-3)).expect_sent("b@h", &[]);
    script.plain("{init_connect_ack,b@h,1,-3}");
    script.expect_sent("b@h", &[]);
    script.plain(&format!("{{cancel_connect,b@h,{before}}}"));
    script.expect_sent("b@h", &[]);
    script.after(100);
    script.record_tag();
    assert_ne!(script.my_tag, before);
    let hello =
        format!("{{init_connect,{{8,#T}},a@h,{{locker,no_longer_a_pid,#{{}},{LOCKER_A}}}}}");
    script.expect_sent("b@h", &[&hello, "{init_connect_ack,a@h,-3,#T}"]);
}

/// Two nodes that cancel each other's sessions and restart immediately, as OTP does, can livelock
/// at thousands of hellos per second.
#[test]
fn mutual_cancellation_terminates() {
    let mut script = Script::new();
    script.exchange_hellos();
    let mut hellos = 0;
    for tag in 0..100 {
        script.cast(&hello_of_b(tag));
        hellos += script.hellos();
        script.plain(&format!("{{cancel_connect,b@h,{}}}", script.my_tag));
        hellos += script.hellos();
        script.after(1);
        hellos += script.hellos();
        script.record_tag();
    }
    assert!(hellos <= 2, "{hellos} hellos within 100 ms");
}

#[test]
fn nodedown_cancels_session_restart() {
    let mut script = Script::new();
    script.exchange_hellos();
    script.cast(&hello_of_b(-4));
    script.event(Event::NodeDown(b()));
    script.after(1000).expect_sent("b@h", &[]);
    assert!(script.machine.restarts.is_empty());
}

#[test]
fn mismatched_ack_restarts_session() {
    let mut script = Script::new();
    script.exchange_hellos();
    script
        .plain("{init_connect_ack,b@h,1,-5}")
        .expect_sent("b@h", &["{cancel_connect,a@h,-5}"]);
    script.after(100);
    assert_eq!(script.hellos(), 1);
}

#[test]
fn unknown_nodes_leave_no_state() {
    let mut script = Script::new();
    script.cast("{init_connect,{8,1},x@h,{locker,no_longer_a_pid,#{},#Pid<x@h,64,0,1>}}");
    assert!(script.machine.early_hellos.is_empty());
}

#[test]
fn disabled_connect_all_sends_no_hello() {
    let mut script = Script::with(|settings| settings.connect_all = false);
    script
        .exchange_hellos()
        .after(10_000)
        .expect_sent("b@h", &[]);
    assert!(script.machine.sessions.is_empty());
    script.event(Event::NodeDown(b())).expect_sent("b@h", &[]);
    assert!(script.machine.early_hellos.is_empty());
}

#[test]
fn stalled_peer_is_disconnected() {
    let mut script = Script::new();
    script.acquire_lock();
    script.after(30_000).after(29_999);
    assert!(!script.disconnects());
    script.after(1);
    assert!(script.disconnects());
    script.after(60_000);
    assert!(!script.disconnects(), "once");
    script.event(Event::NodeDown(b()));
    assert!(script.machine.locks.is_empty());

    // The timeout also applies when both sides hold the lock.
    let mut script = Script::new();
    script
        .exchange_hellos()
        .cast(&format!("{{lock_set,{LOCKER_B},true,[],#T}}"))
        .after(30_000)
        .after(30_000);
    assert!(script.disconnects());
}

/// Here the local node is the slow one: 30 s for each conflict whose resolver hangs.
#[test]
fn responsive_name_server_extends_timeout() {
    let mut script = Script::new();
    let change = Change::Register(name("n", "#Pid<a@h,9,0,1>"));
    let request_id = RequestId(1);
    script.event(Event::Change { request_id, change });
    script
        .acquire_lock()
        .cast(&format!("{{lock_set,{LOCKER_B},true,[],#T}}"))
        .cast("{exchange,b@h,[{n,#Pid<b@h,9,0,1>,fun m:f/3}],[],#T}")
        .cast("{resolved,b@h,[],[],unused,[],#T}");
    for _ in 0..3 {
        script.after(30_000);
        assert!(!script.disconnects());
        script.reply("b@h get_protocol_version", Some("8"));
    }
    script.event(Event::Resolved {
        node: b(),
        my_tag: script.my_tag,
        verdicts: vec![Verdict::Failed],
    });
    assert_eq!(script.known(), ["b@h"]);
}

#[test]
fn lower_node_resolves_conflicts() {
    let ours = name("n", "#Pid<a@h,9,0,1>");
    let theirs = name("n", "#Pid<b@h,9,0,1>");
    let conflict = || Conflict {
        theirs: theirs.clone(),
        ours: ours.clone(),
    };
    let entry = |process: &str| format!("{{insert,{{n,{process},fun global:random_exit_name/3}}}}");
    let cases = [
        (
            Verdict::Replied(Term::from(&ours.pid)),
            entry("#Pid<a@h,9,0,1>"),
            Some(&ours.pid),
        ),
        (
            Verdict::Replied(Term::from(&theirs.pid)),
            String::new(),
            Some(&theirs.pid),
        ),
        (
            Verdict::Replied(Term::atom("none")),
            "{delete,n}".to_owned(),
            None,
        ),
        (
            Verdict::Replied(term("{'EXIT',undef}")),
            "{delete,n}".to_owned(),
            None,
        ),
        (Verdict::Failed, String::new(), Some(&theirs.pid)),
    ];
    for (verdict, expected, remaining) in cases {
        let mut script = Script::new();
        let change = Change::Register(ours.clone());
        let request_id = RequestId(1);
        script.event(Event::Change { request_id, change });
        script
            .acquire_lock()
            .cast(&format!("{{lock_set,{LOCKER_B},true,[],#T}}"))
            .cast("{exchange,b@h,[{n,#Pid<b@h,9,0,1>,fun global:random_exit_name/3}],[],#T}");
        let resolve = Action::Resolve {
            node: b(),
            my_tag: script.my_tag,
            conflicts: vec![conflict()],
        };
        assert_eq!(script.actions, [resolve]);
        // The peer's `resolved` may arrive first.
        script
            .cast("{resolved,b@h,[],[],unused,[],#T}")
            .expect_sent("b@h", &[]);
        script.event(Event::Resolved {
            node: b(),
            my_tag: script.my_tag,
            verdicts: vec![verdict],
        });
        let sent = script.sent("b@h");
        assert_eq!(
            sent[0],
            term(&format!("{{resolved,a@h,[{expected}],[],unused,[],-5}}"))
        );
        assert_eq!(script.machine.names.pid(&Term::atom("n")), remaining);
    }
}

#[test]
fn higher_node_defers_conflict_resolution() {
    let mut script = Script::with(|settings| {
        settings.node = Atom::of("c@h");
        settings.locker = pid("#Pid<c@h,2,0,1>");
    });
    let ours = name("n", "#Pid<c@h,9,0,1>");
    let change = Change::Register(ours.clone());
    let request_id = RequestId(1);
    script.event(Event::Change { request_id, change });
    script
        .exchange_hellos()
        .cast(&format!("{{lock_set,{LOCKER_B},true,[],#T}}"))
        .cast("{exchange,b@h,[{n,#Pid<b@h,9,0,1>,fun m:f/3}],[],#T}")
        .expect_sent("b@h", &["{resolved,c@h,[],[],unused,[],-5}"]);
    script.cast("{resolved,b@h,[{insert,{n,#Pid<b@h,9,0,1>,fun m:f/3}}],[],unused,[],#T}");
    assert_eq!(
        script.machine.names.pid(&Term::atom("n")),
        Some(&pid("#Pid<b@h,9,0,1>"))
    );
}

#[test]
fn changes_queue_for_lock() {
    let mut script = Script::new();
    script.joined();
    script.request(LOCKER_B, "{set_lock,{global,x}}");
    let change = Change::Register(name("n", "#Pid<a@h,9,0,1>"));
    let request_id = RequestId(4);
    script.event(Event::Change { request_id, change });
    let lock = "{global,#Pid<a@h,3,0,1>}";
    // The greatest node grants the lock; this one does not.
    let coordinator = format!("b@h {{set_lock,{lock}}}");
    script.reply(&coordinator, Some("true"));
    script.reply(&format!("b@h {{del_lock,{lock}}}"), Some("true"));
    assert!(script.calls().is_empty());
    script.request(LOCKER_B, "{del_lock,{global,x}}");
    script.after(126).reply(&coordinator, Some("true"));
    script.reply(&coordinator, Some("true"));
    let register = "b@h {register,n,#Pid<a@h,9,0,1>,fun global:random_exit_name/3}";
    script.reply(register, Some("yes"));
    script.reply(&format!("b@h {{del_lock,{lock}}}"), Some("true"));
    let outcome = Outcome::Done;
    assert!(script.actions.contains(&Action::Changed {
        request_id,
        outcome
    }));
    assert!(script.machine.locks.is_empty());
}

#[test]
fn lost_connection_is_reported_once() {
    let mut script = Script::new();
    script.joined();
    script.cast("{new_nodes,b@h,[],[],[{c@h,8},{d@h,6}],[{vsn,8}]}");
    for node in ["c@h", "d@h"] {
        script.event(Event::NodeUp(Atom::of(node)));
    }
    script.plain("{lost_connection,b@h,5,1,c@h}");
    script.expect_sent(
        "c@h",
        &["{lost_connection,b@h,5,1,c@h}", "{remove_connection,a@h}"],
    );
    // `d@h` speaks a version without these messages.
    script.expect_sent("d@h", &[]);
    assert_eq!(script.known(), ["b@h", "d@h"]);
    for retry in [1, 0] {
        script.plain(&format!("{{lost_connection,b@h,5,{retry},c@h}}"));
        assert!(script.actions.is_empty());
    }
    // This node requested that disconnect, so it does not report the loss.
    script.event(Event::NodeDown(Atom::of("c@h")));
    assert_eq!(script.lost_reports("b@h"), 0);
    // A report about another node is acted on. A node on an old protocol version is disconnected
    // directly.
    script.plain("{lost_connection,b@h,5,2,d@h}");
    assert!(script.actions.contains(&Action::Disconnect {
        node: Atom::of("d@h")
    }));
    // A later instance of the reporter restarts its report counter.
    script.plain("{lost_connection,b@h,6,1,a@h}");
    assert!(
        script.known().is_empty(),
        "the reporter, as this node is the lost one"
    );
}

#[test]
fn removed_node_disconnects_silently() {
    let mut script = Script::new();
    script.joined().plain("{remove_connection,b@h}");
    assert!(script.disconnects());
    assert!(script.known().is_empty());
    script.event(Event::NodeDown(b()));
    assert!(script.actions.is_empty());
    // After the node has joined again, its loss is reported.
    script.joined();
    script.cast("{new_nodes,b@h,[],[],[{c@h,8}],[{vsn,8}]}");
    script.event(Event::NodeUp(Atom::of("c@h")));
    script.event(Event::NodeDown(b()));
    assert_eq!(script.lost_reports("c@h"), 1);
}

#[test]
fn mutual_removal_does_not_deadlock() {
    let mut script = Script::new();
    script.joined().plain("{lost_connection,c@h,5,1,b@h}");
    script.expect_sent(
        "b@h",
        &["{lost_connection,c@h,5,1,b@h}", "{remove_connection,a@h}"],
    );
    script.plain("{remove_connection,b@h}");
    assert!(script.disconnects());
}

#[test]
fn stopping_or_overlapping_node_reports_no_loss() {
    let mut stopping = Script::new();
    stopping.joined();
    stopping.cast("{new_nodes,b@h,[],[],[{c@h,8}],[{vsn,8}]}");
    stopping.event(Event::NodeUp(Atom::of("c@h")));
    stopping.event(Event::Stopping);
    let mut lenient = Script::with(|settings| settings.prevent_overlapping_partitions = false);
    lenient.joined();
    lenient.cast("{new_nodes,b@h,[],[],[{c@h,8}],[{vsn,8}]}");
    lenient.event(Event::NodeUp(Atom::of("c@h")));
    for mut script in [stopping, lenient] {
        script.plain("{lost_connection,b@h,5,1,c@h}");
        assert!(script.actions.is_empty());
        script.event(Event::NodeDown(b()));
        assert_eq!(script.lost_reports("c@h"), 0);
        assert_eq!(script.known(), ["c@h"]);
    }
}

#[test]
fn isolated_node_attempts_rejoin() {
    let mut script = Script::with(|settings| settings.rejoin = true);
    script.joined().event(Event::NodeDown(b()));
    let connect = Action::Connect { node: b() };
    script.after(499);
    assert!(script.actions.is_empty());
    script.after(501);
    assert_eq!(script.actions, std::slice::from_ref(&connect));
    script.after(30_000);
    assert_eq!(script.actions, [connect]);
    // The node rejoins.
    script.joined().after(60_000);
    assert!(script.actions.is_empty());
    // Rejoin attempts eventually stop.
    script.event(Event::NodeDown(b()));
    script.after(3_600_000).after(60_000);
    assert!(script.actions.is_empty());
    assert_eq!(script.machine.deadline(), None);
}

#[test]
fn sync_awaits_connected_nodes() {
    let mut script = Script::new();
    script.exchange_hellos();
    let request_id = RequestId(3);
    let nodes = vec![b(), Atom::of("x@h"), Atom::of("a@h")];
    let event = Event::Request {
        request_id,
        from: pid(LOCKER_B),
        request: NameServerRequest::Sync(nodes),
    };
    let done = Action::Reply {
        request_id,
        reply: Term::atom("ok"),
    };
    script.event(event.clone());
    assert!(!script.actions.contains(&done));
    script.cast("{in_sync,b@h,true}");
    assert!(script.actions.contains(&done));
    script.event(event.clone());
    assert!(script.actions.contains(&done), "at once");
    // `sync` stops waiting for a node that disconnects.
    script.event(Event::NodeDown(b()));
    script.event(Event::NodeUp(b())).event(event);
    assert!(!script.actions.contains(&done));
    script.event(Event::NodeDown(b()));
    assert!(script.actions.contains(&done));
}

/// The driver may handle the request before a nodeup that is still in its mailbox.
#[test]
fn sync_awaits_pending_nodeup() {
    let mut script = Script::new();
    let request_id = RequestId(3);
    let event = Event::Request {
        request_id,
        from: script.machine.config.name_server.clone(),
        request: NameServerRequest::Sync(vec![b()]),
    };
    let done = Action::Reply {
        request_id,
        reply: Term::atom("ok"),
    };
    script.event(event.clone());
    assert!(!script.actions.contains(&done));
    script.exchange_hellos().cast("{in_sync,b@h,true}");
    assert!(script.actions.contains(&done));
    // The node disconnects before its nodeup is handled.
    script.event(Event::NodeDown(b())).event(event);
    assert!(!script.actions.contains(&done));
    script.event(Event::NodeDown(b()));
    assert!(script.actions.contains(&done));
}

#[test]
fn external_names_are_forwarded() {
    let mut script = Script::new();
    let external = "{register_ext,n,#Pid<c@h,9,0,1>,fun m:f/3,b@h}";
    assert_eq!(script.request(LOCKER_B, external), term("yes"));
    let names = script.request(LOCKER_B, "get_names_ext");
    assert_eq!(names, term("[{n,#Pid<c@h,9,0,1>,b@h}]"));
    script.request(LOCKER_B, "{unregister,n}");
    assert_eq!(script.request(LOCKER_B, "get_names_ext"), term("[]"));
    let resolved = Op::Insert(NameEntry {
        method: term("fun m:f/3"),
        ..name("n", "#Pid<c@h,9,0,1>")
    });
    script.machine.apply_ops(
        &[resolved],
        &[super::super::messages::ExternalName {
            name: Term::atom("n"),
            pid: pid("#Pid<c@h,9,0,1>"),
            node: b(),
        }],
        None,
    );
    assert_eq!(script.request(LOCKER_B, "get_names_ext"), names);
}
