//! The five transactions of TPC-C, after clause 2 of its specification, revision 5.11.
//!
//! The figures cannot be compared with published results, because this work differs:
//!
//! - A warehouse has a tenth of the rows, so that the tables are filled in seconds.
//! - Clients do not think or type, and a delivery is not queued.
//! - The n-th line of an order takes its item from the n-th fifteenth of all items. So the stock is
//!   locked in ascending order, and no deadlock stalls a turn.
//! - pgbench builds no strings. So a last name is a number, all times are the same, and a string
//!   that should be computed is one that has been read.

use anyhow::Context as _;

use super::script::Script;
use crate::load;
use crate::rig::{Protocol, Way};

/// The variables of `tpcc.sql` and of the script. A district has `customers` and `last_names`.
const SIZES: [(&str, u32); 4] = [
    ("warehouses", 4),
    ("items", 10_000),
    ("customers", 300),
    ("last_names", 100),
];
const DISTRICTS: usize = 10;
const MAX_ORDER_LINES: usize = 15;

/// The consistency conditions 1, 2 and 4 of clause 3.3.2. A statement that runs outside its
/// transaction, or twice, breaks one of them.
const CHECK: &str = "DO $$ BEGIN
    ASSERT NOT EXISTS (SELECT FROM warehouse
        WHERE w_ytd <> (SELECT sum(d_ytd) FROM district WHERE d_w_id = w_id)), 'condition 1';
    ASSERT NOT EXISTS (SELECT FROM district
        WHERE d_next_o_id - 1 <> (SELECT max(o_id) FROM orders WHERE o_w_id = d_w_id AND o_d_id = d_id)), 'condition 2';
    ASSERT (SELECT sum(o_ol_cnt) FROM orders) = (SELECT count(*) FROM order_line), 'condition 4';
END $$";

/// Each client has a home warehouse, and goes through a deck of 23 cards (clause 5.2.4.2) from a
/// random place.
const START: &str = r"
\set card CASE WHEN :card < 0 THEN random(0, 22) ELSE (:card + 7) % 23 END
\set w_id 1 + :client_id % :warehouses
\set remote_w_id 1 + (:w_id + random(0, :warehouses - 2)) % :warehouses
\set d_id random(1, 10)
\set c_w_id :w_id
\set c_d_id :d_id
\set c_id 1 + (random(0, 127) | random(1, :customers)) % :customers
BEGIN;
";

/// Clause 2.4. One line in a hundred comes from a remote warehouse.
const NEW_ORDER: &str = r"
\set lines random(5, 15)
\set remote_line random(1, 100)
\set all_local CASE WHEN :remote_line > :lines THEN 1 ELSE 0 END
\set wrong_line CASE WHEN random(1, 100) = 1 THEN :lines ELSE 0 END
\set line 0
SELECT c_discount, c_last, c_credit, w_tax FROM customer, warehouse WHERE w_id = :w_id AND c_w_id = w_id AND c_d_id = :d_id AND c_id = :c_id;
SELECT d_next_o_id AS o_id, d_tax FROM district WHERE d_w_id = :w_id AND d_id = :d_id FOR UPDATE \gset
UPDATE district SET d_next_o_id = d_next_o_id + 1 WHERE d_w_id = :w_id AND d_id = :d_id;
INSERT INTO orders (o_id, o_d_id, o_w_id, o_c_id, o_entry_d, o_ol_cnt, o_all_local) VALUES (:o_id, :d_id, :w_id, :c_id, ':now', :lines, :all_local);
INSERT INTO new_order (no_o_id, no_d_id, no_w_id) VALUES (:o_id, :d_id, :w_id);
";

const ORDER_LINE: &str = r"
\set line :line + 1
\if :line <= :lines
\set share :items / 15
\set i_id CASE WHEN :line = :wrong_line THEN :items + 1 ELSE 1 + (:line - 1) * :share + (random(0, 63) | random(1, :share)) % :share END
\set i_price 0
SELECT i_price, i_name, i_data FROM item WHERE i_id = :i_id \aset
\if :i_price > 0
\set is_remote CASE WHEN :line = :remote_line THEN 1 ELSE 0 END
\set s_w_id CASE WHEN :is_remote THEN :remote_w_id ELSE :w_id END
\set quantity random(1, 10)
SELECT s_quantity, s_data, s_dist_01, s_dist_02, s_dist_03, s_dist_04, s_dist_05, s_dist_06, s_dist_07, s_dist_08, s_dist_09, s_dist_10 FROM stock WHERE s_i_id = :i_id AND s_w_id = :s_w_id FOR UPDATE \gset
\set s_quantity :s_quantity - :quantity + CASE WHEN :s_quantity < :quantity + 10 THEN 91 ELSE 0 END
UPDATE stock SET s_quantity = :s_quantity, s_ytd = s_ytd + :quantity, s_order_cnt = s_order_cnt + 1, s_remote_cnt = s_remote_cnt + :is_remote WHERE s_i_id = :i_id AND s_w_id = :s_w_id;
\set amount :quantity * :i_price
INSERT INTO order_line (ol_o_id, ol_d_id, ol_w_id, ol_number, ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_dist_info) VALUES (:o_id, :d_id, :w_id, :line, :i_id, :s_w_id, :quantity, :amount, ':s_dist_01');
\endif
\endif
";

/// One order in a hundred ends with an item that does not exist.
const ORDER_END: &str = r"
\if :i_price > 0
COMMIT;
\else
ROLLBACK;
\endif
";

/// Reads a customer: mostly the middle one of those with a last name, else by the key.
const CUSTOMER: &str = r"
\if random(1, 100) <= 60
\set c_last (random(0, 31) | random(0, :last_names - 1)) % :last_names
SELECT count(c_id) AS namesakes FROM customer WHERE c_w_id = :c_w_id AND c_d_id = :c_d_id AND c_last = ':c_last' \gset
\set middle (:namesakes - 1) / 2
SELECT c_id, COLUMNS FROM customer WHERE c_w_id = :c_w_id AND c_d_id = :c_d_id AND c_last = ':c_last' ORDER BY c_first LIMIT 1 OFFSET :middle \gset
\else
SELECT c_last, COLUMNS FROM customer WHERE c_w_id = :c_w_id AND c_d_id = :c_d_id AND c_id = :c_id;
\endif
";

/// Clause 2.5.
const PAYMENT: &str = r"
\set amount random(100, 500000) / 100.0
\if random(1, 100) > 85
\set c_w_id :remote_w_id
\set c_d_id random(1, 10)
\endif
UPDATE warehouse SET w_ytd = w_ytd + :amount WHERE w_id = :w_id;
SELECT w_street_1, w_street_2, w_city, w_state, w_zip, w_name FROM warehouse WHERE w_id = :w_id \gset
UPDATE district SET d_ytd = d_ytd + :amount WHERE d_w_id = :w_id AND d_id = :d_id;
SELECT d_street_1, d_street_2, d_city, d_state, d_zip, d_name FROM district WHERE d_w_id = :w_id AND d_id = :d_id;
";
const PAYER_COLUMNS: &str = "c_first, c_middle, c_street_1, c_street_2, c_city, c_state, c_zip, \
    c_phone, c_credit, c_credit_lim, c_discount, c_balance, c_since";
/// Every tenth customer has bad credit.
const PAYMENT_END: &str = r"
\if :c_id % 10 = 0
SELECT c_data FROM customer WHERE c_w_id = :c_w_id AND c_d_id = :c_d_id AND c_id = :c_id \gset
UPDATE customer SET c_balance = c_balance - :amount, c_ytd_payment = c_ytd_payment + :amount, c_payment_cnt = c_payment_cnt + 1, c_data = ':c_data' WHERE c_w_id = :c_w_id AND c_d_id = :c_d_id AND c_id = :c_id;
\else
UPDATE customer SET c_balance = c_balance - :amount, c_ytd_payment = c_ytd_payment + :amount, c_payment_cnt = c_payment_cnt + 1 WHERE c_w_id = :c_w_id AND c_d_id = :c_d_id AND c_id = :c_id;
\endif
INSERT INTO history (h_c_d_id, h_c_w_id, h_c_id, h_d_id, h_w_id, h_date, h_amount, h_data) VALUES (:c_d_id, :c_w_id, :c_id, :d_id, :w_id, ':now', :amount, ':w_name');
COMMIT;
";

/// Clause 2.6, after the customer has been read.
const ORDER_STATUS: &str = r"
SELECT o_id, o_carrier_id, o_entry_d FROM orders WHERE o_w_id = :w_id AND o_d_id = :d_id AND o_c_id = :c_id ORDER BY o_id DESC LIMIT 1 \gset
SELECT ol_i_id, ol_supply_w_id, ol_quantity, ol_amount, ol_delivery_d FROM order_line WHERE ol_w_id = :w_id AND ol_d_id = :d_id AND ol_o_id = :o_id;
COMMIT;
";

/// Clause 2.7.
const DELIVERY: &str = r"
\set carrier random(1, 10)
\set d_id 0
";
const DISTRICT_DELIVERY: &str = r"
\set d_id :d_id + 1
\set no_o_id 0
SELECT no_o_id FROM new_order WHERE no_w_id = :w_id AND no_d_id = :d_id ORDER BY no_o_id LIMIT 1 FOR UPDATE \aset
\if :no_o_id > 0
DELETE FROM new_order WHERE no_w_id = :w_id AND no_d_id = :d_id AND no_o_id = :no_o_id;
SELECT o_c_id FROM orders WHERE o_w_id = :w_id AND o_d_id = :d_id AND o_id = :no_o_id \gset
UPDATE orders SET o_carrier_id = :carrier WHERE o_w_id = :w_id AND o_d_id = :d_id AND o_id = :no_o_id;
UPDATE order_line SET ol_delivery_d = ':now' WHERE ol_w_id = :w_id AND ol_d_id = :d_id AND ol_o_id = :no_o_id;
SELECT sum(ol_amount) AS amount FROM order_line WHERE ol_w_id = :w_id AND ol_d_id = :d_id AND ol_o_id = :no_o_id \gset
UPDATE customer SET c_balance = c_balance + :amount, c_delivery_cnt = c_delivery_cnt + 1 WHERE c_w_id = :w_id AND c_d_id = :d_id AND c_id = :o_c_id;
\endif
";

/// Clause 2.8.
const STOCK_LEVEL: &str = r"
\set threshold random(10, 20)
SELECT d_next_o_id FROM district WHERE d_w_id = :w_id AND d_id = :d_id \gset
\set first_o_id :d_next_o_id - 20
SELECT count(DISTINCT s_i_id) FROM order_line, stock WHERE ol_w_id = :w_id AND ol_d_id = :d_id AND ol_o_id < :d_next_o_id AND ol_o_id >= :first_o_id AND s_w_id = :w_id AND s_i_id = ol_i_id AND s_quantity < :threshold;
COMMIT;
";

/// Makes and fills the tables.
pub(super) fn prepare(direct: &Way) -> anyhow::Result<Script> {
    let sizes = SIZES.map(|(name, size)| format!("\\set {name} {size}\n"));
    let tables = sizes.concat() + include_str!("tpcc.sql");
    load::run_script(Protocol::Pgsql, direct, &tables)?;
    let text = script();
    let mut variables = Vec::from(SIZES.map(|(name, size)| format!("{name}={size}")));
    variables.extend(["card=-1", "now=2020-02-02 20:20:20"].map(String::from));
    Ok(Script {
        unnamed: without_quotes(&text),
        text,
        variables,
    })
}

/// Fails if the tables are inconsistent.
pub(super) fn check(direct: &Way) -> anyhow::Result<()> {
    load::run_script(Protocol::Pgsql, direct, CHECK).context("the check of TPC-C's tables")
}

/// The deck has ten new orders, ten payments, and one of each other transaction.
fn script() -> String {
    [
        START,
        r"\if :card < 10",
        NEW_ORDER,
        &ORDER_LINE.repeat(MAX_ORDER_LINES),
        ORDER_END,
        r"\elif :card < 20",
        PAYMENT,
        &CUSTOMER.replace("COLUMNS", PAYER_COLUMNS),
        PAYMENT_END,
        r"\elif :card = 20",
        &CUSTOMER.replace("COLUMNS", "c_first, c_middle, c_balance"),
        ORDER_STATUS,
        r"\elif :card = 21",
        DELIVERY,
        &DISTRICT_DELIVERY.repeat(DISTRICTS),
        "COMMIT;\n",
        r"\else",
        STOCK_LEVEL,
        "\\endif\n",
    ]
    .concat()
}

/// Turns `':name'` into `:name`, because a parameter must not stand in quotes.
fn without_quotes(script: &str) -> String {
    let mut pieces = script.split("':");
    let start = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(start, |done, piece| {
        done + ":" + &piece.replacen('\'', "", 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_string_of_an_unnamed_statement_is_a_parameter() {
        assert_eq!(without_quotes("(':a', :b, ':c')"), "(:a, :b, :c)");
        assert!(!without_quotes(&script()).contains('\''));
    }
}
