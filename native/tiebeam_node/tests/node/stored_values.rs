//! Stored values keep their reading, even where a message would be refused.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::testing::TestCluster;
use tiebeam_node::{
    Answer, ClusterChild, GenServer, Process, ReplyTo, StateMachine, Term, from_term,
};

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

const PARTS: [&str; 2] = ["row ", "7"];

#[derive(Default, Serialize, Deserialize)]
struct Seats;

/// It is written as a list, as Elixir may send it.
#[derive(Deserialize)]
struct Seat(String);

impl Serialize for Seat {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.split_inclusive(' '))
    }
}

impl StateMachine for Seats {
    type Command = (Seat, Term);
    type Reply = [String; 2];

    fn handle_command(&mut self, (seat, term): (Seat, Term)) -> [String; 2] {
        [seat.0, from_term(&term).unwrap()]
    }
}

impl GenServer for Seat {
    type Call = ();
    type Cast = ();
    type Reply = String;

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<String> {
        Answer::Reply(self.0.clone())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_list_of_strings_is_joined() {
    #[derive(Serialize)]
    #[serde(rename_all = "snake_case")]
    enum Level {
        Undefined,
    }
    let nodes = TestCluster::start(1).await;
    let cluster = nodes.handle(0);

    let kv = cluster.kv().timeout(DEADLINE);
    kv.put("seat", &PARTS[..]).await.unwrap();
    let seat = kv.get::<String>("seat").await.unwrap();
    assert_eq!(seat.unwrap().value, "row 7");
    // It would be read as `None`.
    kv.put("level", &Some(Level::Undefined)).await.unwrap_err();

    let seats = cluster.machine("seats").start(Seats::default).unwrap();
    let command = (Seat("row 7".into()), Term::list(PARTS.map(Term::from)));
    let reply = seats.timeout(DEADLINE).command(&command).await.unwrap();
    assert_eq!(reply, ["row 7", "row 7"]);

    // A factory that takes any term lets the list into the store.
    let child = || ClusterChild::new("seat", &PARTS[..]);
    let any = |_: Term| Seat(String::new());
    let earlier = cluster.dynamic_supervisor("children").factory("seat", any);
    let member = earlier.start().unwrap();
    earlier.start_child(1, child()).await.unwrap();
    member.drain().await;
    drop(member);

    let children = cluster.dynamic_supervisor("children").factory("seat", Seat);
    let _member = children.start().unwrap();
    let seat: String = children.call(1, &(), DEADLINE).await.unwrap();
    assert_eq!(seat, "row 7");
    let refusal = children.start_child(2, child()).await.unwrap_err();
    assert!(
        refusal.to_string().contains("expected a string"),
        "{refusal}"
    );
}
