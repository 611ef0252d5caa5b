//! Each write has run exactly once, and each mirrored copy at most once, with its original's settings.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use super::round::Round;
use super::servers::{DATABASES, DIRECT_SUFFIX, Role, Servers, all_databases, query};

/// The writes of one session to one database.
#[derive(Default, Debug)]
struct Written {
    /// The numbers of the inserts in order, each with the settings.
    entries: Vec<(usize, String)>,
    counter: usize,
}

/// Reads each owner's writes, and empties the tables for the next round.
async fn take(servers: &Servers, role: Role, database: &str) -> Result<BTreeMap<usize, Written>> {
    let client = &mut servers.connect(role, database).await?;
    let mut owners = BTreeMap::<usize, Written>::new();
    for row in query(
        client,
        "SELECT owner, step, settings FROM entries ORDER BY step",
    )
    .await?
    {
        let written = owners.entry(row[0].parse()?).or_default();
        written.entries.push((row[1].parse()?, row[2].clone()));
    }
    for row in query(client, "SELECT owner, n FROM counters WHERE n > 0").await? {
        owners.entry(row[0].parse()?).or_default().counter = row[1].parse()?;
    }
    query(client, "DELETE FROM entries").await?;
    query(client, "UPDATE counters SET n = 0 WHERE n > 0").await?;
    Ok(owners)
}

pub(super) async fn clear(servers: &Servers) -> Result<()> {
    for (role, database) in all_databases() {
        take(servers, role, &database).await?;
    }
    Ok(())
}

pub(super) async fn check_and_clear(servers: &Servers, round: &Round) -> Result<()> {
    for database in DATABASES {
        let sides = [
            take(servers, Role::Primary, database).await?,
            take(
                servers,
                Role::Separate,
                &format!("{database}{DIRECT_SUFFIX}"),
            )
            .await?,
            take(servers, Role::Separate, database).await?,
        ];
        let owners: BTreeSet<_> = sides.iter().flat_map(BTreeMap::keys).collect();
        let nothing = Written::default();
        for &owner in owners {
            let [proxied, direct, copied] = sides
                .each_ref()
                .map(|side| side.get(&owner).unwrap_or(&nothing));
            let doubt_above = round.record(owner, |record| record.doubt_above);
            if let Err(fault) = compare(proxied, direct, copied, doubt_above) {
                round.fault(
                    owner,
                    &format!(
                        "{fault}\n  node   {proxied:?}\n  direct {direct:?}\n  mirror {copied:?}"
                    ),
                );
            }
        }
    }
    Ok(())
}

fn compare(
    proxied: &Written,
    direct: &Written,
    copied: &Written,
    doubt_above: Option<usize>,
) -> Result<()> {
    for side in [proxied, copied] {
        ensure!(
            side.entries.is_sorted_by(|a, b| a.0 < b.0),
            "a write has run twice"
        );
    }
    let has_all = proxied.entries.starts_with(&direct.entries) && proxied.counter >= direct.counter;
    ensure!(has_all, "a write is lost or altered");
    let surplus = &proxied.entries[direct.entries.len()..];
    let is_explained = match doubt_above {
        Some(settled) => surplus.iter().all(|(step, _)| *step > settled),
        None => surplus.is_empty() && proxied.counter == direct.counter,
    };
    ensure!(is_explained, "a write too many is committed");
    for (step, settings) in &copied.entries {
        // A mirrored copy stays when the original is rolled back.
        let original = proxied.entries.iter().find(|entry| entry.0 == *step);
        ensure!(
            original.is_none_or(|entry| entry.1 == *settings),
            "the copy of write {step} had other settings"
        );
    }
    Ok(())
}
