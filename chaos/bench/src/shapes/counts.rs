//! The table of instructions, and its comparison with the stored counts.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_harness::cluster::binary;
use quorumsql_harness::own_file;

use super::counter::Source;
use super::instructions::CountedProxy;
use super::stored::StoredCounts;
use super::{Shape, ShapeArgs};
use crate::report::{Table, fine, thousands};
use crate::rig::{Field, PGBOUNCER, Protocol, Rig};

/// Prints the node's counts beside those of PgBouncer, another build and the stored ones.
pub(super) fn run(
    rig: &Rig,
    shapes: &[Shape],
    (args, field): (&ShapeArgs, &Field),
    source: Source,
) -> anyhow::Result<()> {
    let protocol = rig.protocol;
    let direct = &rig.ways[0];
    let read = |file: &PathBuf| {
        let text = own_file::read_to_string(file).map_err(anyhow::Error::from);
        let counts = text.and_then(|text| StoredCounts::parse(&text));
        counts.with_context(|| format!("cannot read {}", file.display()))
    };
    let mut stored = args.stored.as_ref().map(read).transpose()?;
    let admits = |shape, count| {
        (stored.as_ref()).is_none_or(|stored| args.store || stored.admits(protocol, shape, count))
    };
    let count_all = |proxy: CountedProxy| {
        let count = |&shape: &Shape| proxy.measure(shape).with_context(|| shape.name());
        shapes.iter().map(count).collect::<Result<Vec<_>, _>>()
    };
    let node = |binary: &Path| CountedProxy::node(binary, protocol, direct, source);
    let own = count_all(node(&binary())?)?;
    let mut others = Vec::new();
    if protocol == Protocol::Pgsql && field.has("pgbouncer", PGBOUNCER) {
        let peer = CountedProxy::pgbouncer(direct, source)?;
        others.push((PGBOUNCER, count_all(peer)?));
    }
    if let Some(other) = &field.against {
        others.push(("Before", count_all(node(other)?)?));
    }
    if let Some(stored) = &stored {
        let counts = shapes.iter().map(|&shape| stored.get(protocol, shape));
        others.push(("Stored", counts.map(|it| it.unwrap_or(f64::NAN)).collect()));
    }
    print_counts((protocol, source), shapes, &own, &others);

    let counted = || shapes.iter().copied().zip(own.iter().copied());
    let grown = counted().filter(|&(shape, count)| !admits(shape, count));
    let grown = Vec::from_iter(grown.map(|(shape, _)| shape.name())).join(", ");
    ensure!(
        grown.is_empty(),
        "these shapes take more instructions than are stored: {grown}. \
         If that is intended, run again with --store, and commit the file"
    );
    if let (Some(stored), Some(file), true) = (&mut stored, &args.stored, args.store) {
        counted().for_each(|(shape, count)| stored.set(protocol, shape, count));
        fs::write(file, stored.to_string())?;
    }
    Ok(())
}

fn print_counts(
    (protocol, source): (Protocol, Source),
    shapes: &[Shape],
    own: &[f64],
    others: &[(&'static str, Vec<f64>)],
) {
    let title = format!(
        "### {} shapes, instructions for a request, counted by {}",
        protocol.title(),
        source.name()
    );
    let mut columns = vec!["Shape", "Instructions"];
    columns.extend(others.iter().flat_map(|(name, _)| [*name, "Ratio"]));
    let mut table = Table::new(title, &columns);
    for (place, shape) in shapes.iter().enumerate() {
        let mut cells = vec![shape.name(), thousands(own[place])];
        for (_, counts) in others {
            cells.extend([thousands(counts[place]), fine(own[place] / counts[place])]);
        }
        table.row(cells);
    }
    println!("{table}");
}
