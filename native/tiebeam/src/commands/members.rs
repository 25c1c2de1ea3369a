//! `tiebeam members`: lists the cluster members as seen by one of them.

use tiebeam_node::Term;

use crate::arguments::MembersArguments;
use crate::client;
use crate::failure::Failure;
use crate::member::{self, Member};

pub(crate) async fn run(arguments: MembersArguments) -> Result<(), Failure> {
    let MembersArguments { member, json } = arguments;
    let reply = member::call(&member, Term::atom("members")).await?;
    let members: Vec<Member> = tiebeam_node::from_term(&reply)?;
    if json {
        return client::print_json(&members);
    }
    client::print(format_args!("{}", member::table(members.iter())))
}
