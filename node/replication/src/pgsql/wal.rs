//! Checks whether a standby has received the whole of its next WAL record.
//!
//! A standby that waits for WAL may have received more than it has replayed, for two reasons.
//! Either the source died in the middle of a record, so the rest can never be replayed. Or the WAL
//! receiver ended during a backlog, and the standby sleeps for `wal_retrieve_retry_interval` before
//! looking into `pg_wal`. Only the length in the record's header tells the two cases apart.

use crate::connection::Connection;
use crate::error::ExecutorError;
use crate::refusal::Refusal;

const SHORT_PAGE_HEADER: u64 = 24;
/// The header of a segment's first page.
const LONG_PAGE_HEADER: u64 = 40;
/// The size of a record's header, and so of the shortest record.
const RECORD_HEADER: u64 = 24;
/// `MAXALIGN` of 64-bit platforms.
const RECORD_ALIGNMENT: u64 = 8;
/// The high byte of the magic number with which every page begins. The byte's position gives the
/// byte order.
const PAGE_MAGIC: u8 = 0xD1;

const SIZES: &str = "SELECT current_setting('wal_block_size') AS page, setting AS segment \
    FROM pg_settings WHERE name = 'wal_segment_size'";

/// The sizes of WAL pages and segments, in bytes.
#[derive(Clone, Copy)]
struct Layout {
    page: u64,
    segment: u64,
}

/// Whether the record after `replayed` is proven to end beyond `received`.
pub(super) async fn is_torn(
    connection: &mut Connection,
    replayed: u64,
    received: u64,
) -> Result<bool, ExecutorError> {
    let end = record_end(connection, replayed, received).await?;
    Ok(end.is_some_and(|end| end > received))
}

/// Whether the two records after `replayed` are proven to be whole.
pub(super) async fn has_two_records(
    connection: &mut Connection,
    replayed: u64,
    received: u64,
) -> Result<bool, ExecutorError> {
    let mut lsn = replayed;
    for _ in 0..2 {
        match record_end(connection, lsn, received).await? {
            Some(end) if end <= received => lsn = end.next_multiple_of(RECORD_ALIGNMENT),
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// The end of the record after `lsn`, or of its header if that is beyond `received` already. `None`
/// if the header cannot be read.
async fn record_end(
    connection: &mut Connection,
    lsn: u64,
    received: u64,
) -> Result<Option<u64>, ExecutorError> {
    let sizes = connection.row(SIZES).await?;
    let layout = Layout {
        page: sizes.number("page")?,
        segment: sizes.number("segment")?,
    };
    if layout.page <= LONG_PAGE_HEADER || !(layout.page..=1 << 32).contains(&layout.segment) {
        return Err(Refusal::WalSizes.into());
    }
    let start = layout.skip_page_header(lsn);
    let header_end = layout.end(start, RECORD_HEADER);
    if header_end > received {
        return Ok(Some(header_end));
    }
    let high = start >> 32;
    let low = (start & 0xffff_ffff) / layout.segment;
    let offset = start % layout.segment;
    let read = |offset: u64, length: u64| {
        format!("pg_read_binary_file('pg_wal/' || name, {offset}, {length}, true)")
    };
    let magic = read(offset - offset % layout.page, 2);
    let length = read(offset, 4);
    // The segment of the highest timeline begins with a copy of the older timelines' WAL.
    let sql = format!(
        "SELECT encode({magic} || {length}, 'hex') AS head FROM pg_ls_waldir() \
         WHERE name LIKE '________{high:08X}{low:08X}' ORDER BY name COLLATE \"C\" DESC LIMIT 1"
    );
    let head = connection.rows(&sql).await?.pop().unwrap_or_default();
    let length = record_length(head.text("head")).map(u64::from);
    let length = length.filter(|length| *length >= RECORD_HEADER);
    Ok(length.map(|length| layout.end(start, length)))
}

/// Decodes a page's first two bytes and a record's first four, given in hexadecimal.
fn record_length(head: &str) -> Option<u32> {
    let number = u64::from_str_radix(head, 16).ok();
    let [_, _, first, second, length @ ..] = number.filter(|_| head.len() == 12)?.to_be_bytes();
    match (first, second) {
        (_, PAGE_MAGIC) => Some(u32::from_le_bytes(length)),
        (PAGE_MAGIC, _) => Some(u32::from_be_bytes(length)),
        _ => None,
    }
}

impl Layout {
    fn skip_page_header(self, lsn: u64) -> u64 {
        if lsn.is_multiple_of(self.segment) {
            lsn + LONG_PAGE_HEADER
        } else if lsn.is_multiple_of(self.page) {
            lsn + SHORT_PAGE_HEADER
        } else {
            lsn
        }
    }

    /// The LSN at which a record of `length` bytes ends, including the page headers in between.
    fn end(self, start: u64, mut length: u64) -> u64 {
        let mut lsn = start;
        while length > 0 {
            lsn = self.skip_page_header(lsn);
            let on_page = length.min(self.page - lsn % self.page);
            lsn += on_page;
            length -= on_page;
        }
        lsn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_ends_after_the_page_headers_that_it_crosses() {
        let page = 8192;
        let segment = 1 << 24;
        let layout = Layout { page, segment };
        assert_eq!(layout.end(8000, 192), page);
        assert_eq!(layout.end(8000, 193), page + 24 + 1);
        assert_eq!(layout.end(segment - 8, 8 + page), segment + page + 40 + 24);
    }

    #[test]
    fn the_length_is_read_in_the_servers_byte_order() {
        assert_eq!(record_length("10d172010000"), Some(0x172));
        assert_eq!(record_length("d11000000172"), Some(0x172));
        assert_eq!(record_length("000072010000"), None);
        assert_eq!(record_length("10d1"), None);
    }
}
