//! Reads of several clients on one server connection: each client gets its own answer, and suffers
//! from no other.
//!
//! The tests pipeline whatever the load. `node/tests/rules/pipelining.rs` has the default, and the
//! binaries `tls` and `pgsql` have encrypted connections and replicas.
#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[macro_use]
extern crate quorumsql_harness;

mod crowd;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod lab;
mod relay;
mod seeded;
mod troubles;

use lab::Lab;
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};

#[has_steps]
async fn cases(server: Server) {
    let lab = &Lab::new(server);
    step!(troubles::every_form_of_a_read_is_pipelined_and_counted(lab).await);
    step!(troubles::a_lock_holds_up_only_its_reader(lab).await);
    step!(troubles::a_slow_read_gets_its_answer(lab).await);
    step!(troubles::a_client_that_does_not_read_holds_up_nobody(lab).await);
    step!(troubles::reads_leave_a_write_its_turn_in_a_full_pool(lab).await);
    step!(troubles::a_server_that_fails_the_probe_gets_no_pipelines(lab).await);
    step!(seeded::clients_get_their_own_answers_beside_faults(lab).await);
    step!(seeded::lost_connections_swap_no_answers(lab).await);
    step!(seeded::a_swapped_answer_is_caught(lab).await);
}

#[test]
async fn reads_share_connections_on_mariadb() {
    steps!(cases(Server::MariaDb(MariaDb::start(1, &[]))).await);
}

#[test]
async fn reads_share_connections_on_mysql_9() {
    steps!(cases(Server::Mysql9(Mysql9::start(1, &[]))).await);
}

#[test]
async fn reads_share_connections_on_postgresql() {
    steps!(cases(Server::Postgres(Postgres::start(&[]))).await);
}
