//! Tests that docs/configure/accounts.md has the SQL that `ctl setup` prints for a missing account.

use quorumsql_readiness::login::Cause;
use quorumsql_servers::advice::MYSQL_PREAMBLE;

use crate::checks::executor::Executor;
use crate::facts::account::{Account, Origin};
use crate::facts::answer::Refusal;
use crate::facts::product::Product;

const PAGE: &str = include_str!("../../../../docs/configure/accounts.md");

const PRODUCTS: [(Product, &str); 3] = [
    (Product::Postgresql, "PostgreSQL"),
    (Product::Mariadb, "MariaDB"),
    (Product::Mysql, "MySQL"),
];

/// The SQL of the first block under `heading`, from the paragraph whose first line names `product`.
fn documented(heading: &str, product: &str) -> &'static str {
    let (_, section) = PAGE
        .split_once(&format!("\n## {heading}\n"))
        .expect(heading);
    let block = section.split("```").nth(1).expect("a block");
    let paragraphs = block.trim_start_matches("text\n").split("\n\n");
    let (_, sql) = paragraphs
        .filter_map(|paragraph| paragraph.split_once('\n'))
        .find(|(label, _)| label.contains(product))
        .expect(product);
    sql
}

/// Compares word by word, because the page wraps long statements.
fn assert_documented(heading: &str, name: &str, printed: fn(Product, &Account) -> Vec<String>) {
    // A stored password is printed as the page's placeholder.
    let account = Account {
        name: name.into(),
        password: String::new(),
        password_ref: String::new(),
        database: "shop".into(),
        origin: Origin::Stored,
    };
    let one_line = |sql: &str| Vec::from_iter(sql.split_whitespace()).join(" ");
    for (product, label) in PRODUCTS {
        let mut statements = printed(product, &account);
        if product != Product::Postgresql {
            statements.insert(0, MYSQL_PREAMBLE.into());
        }
        let sql = one_line(documented(heading, label));
        assert_eq!(sql, statements.join(" "), "{heading} on {label}");
    }
}

#[test]
fn the_manual_has_the_printed_sql_of_the_monitor() {
    assert_documented("Monitor", "monitor", |product, account| {
        product.create_monitor(&account.name, &product.credential(account))
    });
}

#[test]
fn the_manual_has_the_printed_sql_of_the_application() {
    assert_documented("Application", "app", |product, account| {
        product.create_application(account, &product.credential(account), false)
    });
}

#[test]
fn the_manual_has_the_printed_sql_of_the_executor() {
    assert_documented("Failover user", "executor", |product, account| {
        let missing = Refusal {
            cause: Cause::Password,
            text: String::new(),
            database: String::new(),
            account_exists: Some(false),
            passwordless_host: None,
            host: None,
            is_port_closed: false,
        };
        let findings = Executor::new(account, product, false).judge(&Err(missing));
        findings
            .into_iter()
            .flat_map(|finding| finding.remedy.sql)
            .collect()
    });
}
