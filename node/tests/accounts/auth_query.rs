//! PostgreSQL is asked for the passwords of users that are not in the tables.

use crate::lab::Lab;
use crate::{NODES, create, denied, looked_up, raw, seen};

const ERIN: (&str, &str) = ("erin", "hers");

/// PgBouncer's advice, with a counter.
const FUNCTION: &str = "CREATE SEQUENCE asked; SELECT nextval('asked'); \
    CREATE FUNCTION user_lookup(IN i_username text, OUT uname text, OUT phash text) RETURNS record AS $$ BEGIN \
    PERFORM nextval('public.asked'); SELECT rolname, CASE WHEN rolvaliduntil < now() THEN NULL ELSE rolpassword END \
    FROM pg_authid WHERE rolname = i_username AND rolcanlogin INTO uname, phash; RETURN; END $$ \
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp";

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    let default =
        "SELECT variable_value FROM global_variables WHERE variable_name = 'pgsql-auth_query'";
    let default = lab.admin(1, default).await.concat().concat();
    create(lab, "asker", "its own");
    lab.root(FUNCTION);
    lab.load(
        "USERS",
        &["INSERT INTO pgsql_users (username, password, frontend) VALUES ('asker', 'its own', 0)"],
    )
    .await;
    lab.set("auth_query", "SELECT * FROM user_lookup($1)").await;
    let asked = || lab.root("SELECT last_value FROM asked").parse().unwrap();
    stages!(looked_up::check(lab, ("auth_user", "asker"), asked).await);
    step!(an_unknown_name_gets_a_steady_salt(lab).await);
    create(lab, ERIN.0, ERIN.1);
    step!(a_missing_function_needs_auth_dbname(lab).await);
    step!(a_conflict_with_recovery_is_no_wrong_password(lab).await);
    step!(a_database_has_its_own_query(lab, &default, asked).await);
    step!(needs_a_server = looked_up::needs_a_server(lab).await);
}

async fn an_unknown_name_gets_a_steady_salt(lab: &Lab) {
    for node in NODES {
        let (code, salt) = raw::challenge(lab, node, "nobody").await;
        assert_eq!(
            (code, &salt),
            (10, &raw::challenge(lab, 1, "nobody").await.1)
        );
        assert_eq!(
            salt.len(),
            raw::challenge(lab, node, "postgres").await.1.len()
        );
    }
}

/// A database without the function is the operator's mistake, and one that does not exist the
/// client's.
async fn a_missing_function_needs_auth_dbname(lab: &Lab) {
    assert_eq!(seen(lab, 3, ERIN, "sbtest").await, "login 57P03");
    assert_eq!(seen(lab, 3, ERIN, "none").await, denied(lab));
    for name in ["erin", "nobody"] {
        let existing = raw::challenge_in(lab, 3, name, "demo").await;
        let missing = raw::challenge_in(lab, 3, name, "none").await;
        assert_ne!(existing, missing, "salts would tell whether {name} exists");
    }
    lab.set("auth_dbname", "demo").await;
    assert_eq!(seen(lab, 3, ERIN, "sbtest").await, "erin/sbtest");
}

async fn a_conflict_with_recovery_is_no_wrong_password(lab: &Lab) {
    lab.root("CREATE FUNCTION conflict(text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RAISE serialization_failure; END $$");
    lab.set("auth_query", "SELECT NULL, conflict($1)").await;
    assert_eq!(seen(lab, 3, ERIN, "demo").await, "login 57P03");
    lab.set("auth_query", "SELECT * FROM user_lookup($1)").await;
}

async fn a_database_has_its_own_query(lab: &Lab, default: &str, asked: impl Fn() -> u64) {
    lab.root("CREATE ROLE mighty SUPERUSER LOGIN PASSWORD 'its own'");
    let rows = [
        "INSERT INTO pgsql_users (username, password, frontend) VALUES ('mighty', 'its own', 0)",
        &format!(
            "INSERT INTO pgsql_databases (name, dbname, auth_user, auth_dbname, auth_query) \
             VALUES ('own', 'sbtest', 'mighty', 'postgres', '{default}')"
        ),
    ];
    lab.load("USERS", &rows).await;
    let before = asked();
    assert_eq!(seen(lab, 2, ERIN, "own").await, "erin/sbtest");
    // A server cuts names at 63 bytes, which is no way around an inactive row.
    let barred = "b".repeat(63);
    create(lab, &barred, "hers");
    let row = format!("INSERT INTO pgsql_users (username, active) VALUES ('{barred}', 0)");
    lab.load("USERS", &[&row]).await;
    for name in [&format!("{barred}x"), "dave", "ERIN"] {
        assert_eq!(
            seen(lab, 2, (name, "hers"), "own").await,
            denied(lab),
            "{name}"
        );
    }
    assert_eq!(asked(), before);
}
