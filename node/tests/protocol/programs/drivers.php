<?php
// mysqli and PDO with local files, plain or compressed. Prints what they get.
[, $host, $port, $user, $password, $mode, $file] = $argv;
$compresses = $mode === 'compressed';
ini_set('mysqlnd.net_read_timeout', '120');

function show(string $what, mixed $value): void
{
    echo $what, ' ', is_array($value) ? count($value) . ' ' . md5(serialize($value)) : $value, "\n";
}

$db = mysqli_init();
$db->options(MYSQLI_OPT_LOCAL_INFILE, true);
$db->real_connect($host, $user, $password, 'demo', (int) $port, null, $compresses ? MYSQLI_CLIENT_COMPRESS : 0);
$load = "LOAD DATA LOCAL INFILE '" . $db->real_escape_string($file) . "' INTO TABLE loaded";

$db->query('TRUNCATE loaded');
$db->query($load);
show('loaded', $db->affected_rows);
// Around the lengths at which the ids of an answer wrap.
foreach ([0, 250, 251, 252, 253, 254, 1000] as $count) {
    show('rows', $db->query("SELECT id, v FROM loaded ORDER BY id LIMIT $count")->fetch_all());
}
show('long', $db->query("SELECT '" . str_repeat('long', 50000) . "' AS v")->fetch_all());

$db->multi_query("BEGIN; DELETE FROM loaded; SELECT 1; $load");
do {
    $result = $db->store_result();
    show('result', $result ? $result->fetch_all() : $db->affected_rows);
} while ($db->next_result());
show('loaded', $db->query('SELECT COUNT(*) FROM loaded')->fetch_row()[0]);
$db->rollback();

$statement = $db->prepare('SELECT SHA2(?, 256)');
$blob = null;
$statement->bind_param('b', $blob);
$statement->send_long_data(0, str_repeat('a', 70000));
$statement->send_long_data(0, 'b');
$statement->execute();
show('long data', $statement->get_result()->fetch_row()[0]);
$statement->close();

foreach (["LOAD DATA LOCAL INFILE '$mode.missing' INTO TABLE loaded", "$load (missing)", 'SELECT missing'] as $sql) {
    try {
        @$db->query($sql);
    } catch (mysqli_sql_exception $error) {
        show('error', $error->getCode());
    }
}
$db->change_user($user, $password, 'demo');
show('changed', $db->query('SELECT DATABASE()')->fetch_row()[0]);

$pdo = new PDO("mysql:host=$host;port=$port;dbname=demo", $user, $password, [
    PDO::MYSQL_ATTR_COMPRESS => $compresses,
    PDO::MYSQL_ATTR_LOCAL_INFILE => true,
    PDO::ATTR_EMULATE_PREPARES => false,
]);
$pdo->exec('TRUNCATE loaded');
show('loaded', $pdo->exec($load));
$statement = $pdo->prepare('SELECT * FROM loaded WHERE id < ? ORDER BY id');
$statement->execute([400]);
show('prepared', $statement->fetchAll());
echo "done\n";
