-- A small shop for the demo's MCP targets. The rows are computed, and the same at every start.
BEGIN;
CREATE TABLE customers (
  id INT PRIMARY KEY,
  name VARCHAR(40) NOT NULL UNIQUE,
  country CHAR(2) NOT NULL,
  created_at DATE NOT NULL
);
CREATE TABLE products (
  id INT PRIMARY KEY,
  name VARCHAR(40) NOT NULL,
  category VARCHAR(20) NOT NULL,
  price_cents INT NOT NULL
);
CREATE TABLE orders (
  id INT PRIMARY KEY,
  customer_id INT NOT NULL REFERENCES customers (id),
  status VARCHAR(10) NOT NULL,
  ordered_at DATE NOT NULL,
  shipped_at DATE
);
CREATE INDEX orders_customer ON orders (customer_id);
CREATE TABLE order_items (
  order_id INT NOT NULL REFERENCES orders (id),
  product_id INT NOT NULL REFERENCES products (id),
  quantity INT NOT NULL,
  PRIMARY KEY (order_id, product_id)
);
CREATE VIEW order_totals AS
  SELECT i.order_id, sum(i.quantity * p.price_cents) AS total_cents
  FROM order_items i JOIN products p ON p.id = i.product_id GROUP BY i.order_id;

INSERT INTO products VALUES
  (1, 'Espresso beans', 'coffee', 1850), (2, 'Filter beans', 'coffee', 1490),
  (3, 'Decaf beans', 'coffee', 1620), (4, 'Green tea', 'tea', 890),
  (5, 'Black tea', 'tea', 760), (6, 'Mint tea', 'tea', 540),
  (7, 'Grinder', 'equipment', 12900), (8, 'Kettle', 'equipment', 6450),
  (9, 'Paper filters', 'supplies', 390), (10, 'Cups', 'supplies', 2400);

WITH
  place(n, word) AS (VALUES (0, 'Harbour'), (1, 'Station'), (2, 'Market'), (3, 'Park'), (4, 'Bridge')),
  trade(n, word) AS (VALUES (1, 'Cafe'), (2, 'Bakery'), (3, 'Hotel'), (4, 'Canteen'))
INSERT INTO customers
SELECT place.n * 4 + trade.n, place.word || ' ' || trade.word,
  substr('DEFRUSJPBR', 1 + 2 * (place.n * trade.n % 5), 2),
  date('2025-01-06', (place.n * 61 + trade.n * 17) || ' days')
FROM place, trade;

WITH RECURSIVE
  number(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM number WHERE n < 500),
  placed(n, day, status) AS (
    SELECT n, date('2026-01-01', (n * 7 / 10) || ' days'),
      CASE WHEN n % 23 = 0 THEN 'cancelled' WHEN n > 480 THEN 'open' ELSE 'shipped' END
    FROM number)
INSERT INTO orders
SELECT n, 1 + (n * 37 % 101) * (n * 53 % 97) / 490, status, day,
  iif(status = 'shipped', date(day, (1 + n % 4) || ' days'), NULL)
FROM placed;

INSERT INTO order_items
SELECT o.id, p.id, 1 + (o.id + p.id) % iif(p.category = 'equipment', 2, 6)
FROM orders o, products p
WHERE p.id = 1 + o.id % 6 OR (o.id * 7 + p.id * p.id) % 11 = 0;

-- For retrieval.
CREATE TABLE runbooks (
  id INT PRIMARY KEY,
  title VARCHAR(80) NOT NULL,
  team VARCHAR(20) NOT NULL,
  body TEXT NOT NULL
);
INSERT INTO runbooks VALUES
  (1, 'Replica lags', 'dba', 'Look for a long transaction on the writer. Take the replica out of service until it has caught up.'),
  (2, 'Disk full', 'dba', 'When the disk is full, writes fail. Purge old binary logs, then enlarge the volume.'),
  (3, 'Too many connections', 'dba', 'Find the application that leaks sessions, and lower the size of its pool.'),
  (4, 'Certificate expired', 'web', 'Browsers refuse the shop. Renew the certificate, and reload the web servers.'),
  (5, 'Checkout is slow', 'web', 'Find the slowest query in the digests, read its plan, and add the missing index.'),
  (6, 'Rows deleted by mistake', 'dba', 'Restore the last backup on a spare server, replay the log up to the mistake, and copy the rows back.'),
  (7, 'Password leaked', 'security', 'Lock the account, give it a new password, and read the audit log for its logins.'),
  (8, 'Parcel lost', 'support', 'Ask the carrier to trace it. After five days, send the order again or refund the customer.');
COMMIT;
