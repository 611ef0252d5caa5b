//! The report of a run: the same tables as Markdown and as one HTML page, which also draws the timeline.

mod chart;
mod tables;

use self::tables::ReportTable;
use super::history::{History, timestamp};
use super::invariants::InvariantVerdict;

pub(super) struct Report<'a> {
    /// The verdict in one line.
    pub(super) title: String,
    history: &'a History,
    tables: Vec<ReportTable>,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        history: &'a History,
        verdicts: &[InvariantVerdict],
        seed: u64,
        command: &str,
    ) -> Self {
        let title = match verdicts
            .iter()
            .filter(|verdict| verdict.outcome.is_err())
            .count()
        {
            0 => format!(
                "PASSED: all {} invariants hold (seed {seed})",
                verdicts.len()
            ),
            failed => format!(
                "FAILED: {failed} of {} invariants (seed {seed})",
                verdicts.len()
            ),
        };
        let mut tables = vec![
            tables::run(history, command),
            tables::invariants(verdicts),
            tables::scenarios(history),
            tables::resources(history),
            tables::levels(history),
            tables::features(history),
            tables::errors(history),
        ];
        tables.retain(|table| !table.rows.is_empty());
        Self {
            title,
            history,
            tables,
        }
    }

    /// The tables, for a terminal.
    pub(super) fn summary(&self) -> String {
        self.tables.iter().map(markdown_table).collect()
    }

    pub(super) fn markdown(&self) -> String {
        format!(
            "# {}\n{}\n## Timeline\n\n```\n{}\n```\n",
            self.title,
            self.summary(),
            self.events()
        )
    }

    pub(super) fn html(&self) -> String {
        let (verdict, figures) = self.tables.split_at(2);
        let [verdict, figures] =
            [verdict, figures].map(|tables| tables.iter().map(html_table).collect::<String>());
        let title = &self.title;
        let style = include_str!("style.css");
        let chart = chart::draw(self.history);
        let events = escape(&self.events());
        format!(
            "<!doctype html>\n<html lang=en><meta charset=utf-8><title>quorumsql chaos: {title}</title><style>{style}</style>\n\
             <h1>{title}</h1>{verdict}<h2>Timeline</h2>{chart}<details><summary>All events</summary><pre>{events}</pre></details>\n\
             {figures}</html>\n"
        )
    }

    fn events(&self) -> String {
        self.history
            .events
            .iter()
            .map(|(at, text)| format!("{}  {text}", timestamp(*at)))
            .collect::<Vec<_>>()
            .join("\n")
    }
}

fn markdown_table(table: &ReportTable) -> String {
    let width = |column: usize| {
        table
            .rows
            .iter()
            .chain([&table.header])
            .map(|row| row[column].len().min(60))
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = (0..table.header.len()).map(width).collect();
    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{:width$}", cell.replace('|', "\\|").replace('\n', " ")));
        format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
    };
    let rule = widths.iter().map(|width| "-".repeat(*width)).collect();
    format!(
        "\n## {}\n\n{}",
        table.title,
        [&table.header, &rule]
            .into_iter()
            .chain(&table.rows)
            .map(line)
            .collect::<String>()
    )
}

fn html_table(table: &ReportTable) -> String {
    let line = |tag: &str, row: &[String]| {
        row.iter()
            .fold("\n<tr>".to_owned(), |line, cell| line + tag + &escape(cell))
    };
    let rows: String = table.rows.iter().map(|row| line("<td>", row)).collect();
    format!(
        "<h2>{}</h2><table>{}{rows}</table>\n",
        table.title,
        line("<th>", &table.header)
    )
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
