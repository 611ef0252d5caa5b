//! The arguments of `ctl top` and `ctl tail`.

use clap::{Args, ValueEnum, value_parser};

/// `ctl top`
#[derive(Args, Debug)]
pub struct TopArgs {
    /// Seconds between two tables.
    #[arg(short, long, default_value_t = 2, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..=3600))]
    pub(crate) interval: u32,
    /// Ends after so many tables [default: when it is interrupted].
    #[arg(short = 'n', long, value_parser = value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// The most rows of a table.
    #[arg(long, default_value_t = 20)]
    pub(crate) limit: usize,
    /// What comes first.
    #[arg(long, value_enum, default_value_t = Order::Time)]
    pub(crate) sort: Order,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Order {
    /// The most time of all executions together.
    Time,
    /// The most executions.
    Count,
    /// The longest average.
    Latency,
    /// The most rows.
    Rows,
}

/// `ctl tail`
#[derive(Args, Debug)]
pub struct TailArgs {
    /// Only statements of this protocol.
    #[arg(long, value_parser = ["mysql", "pgsql"])]
    pub(crate) protocol: Option<String>,
    /// Only those of this database user; --user is the admin account.
    #[arg(long, value_name = "NAME")]
    pub(crate) username: Option<String>,
    /// Only those in this schema or database.
    #[arg(long, value_name = "NAME")]
    pub(crate) schema: Option<String>,
    /// Only those that went to this hostgroup.
    #[arg(long, value_name = "ID")]
    pub(crate) hostgroup: Option<u32>,
    /// Only those with this digest.
    #[arg(long, value_name = "0x…")]
    pub(crate) digest: Option<String>,
    /// Only those whose digest text contains this, in any case.
    #[arg(long, value_name = "TEXT")]
    pub(crate) contains: Option<String>,
    /// Only those that took at least so many milliseconds.
    #[arg(long, default_value_t = 0, value_name = "MS")]
    pub(crate) min_ms: u32,
    /// Only those that failed.
    #[arg(long)]
    pub(crate) errors: bool,
    /// Ends after so many statements [default: when it is interrupted].
    #[arg(short = 'n', long, value_parser = value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
}
