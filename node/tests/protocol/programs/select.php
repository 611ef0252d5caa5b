<?php
// One statement over a compressed connection. Prints its result or its error.
[, $host, $port, $user, $password] = $argv;
try {
    $db = mysqli_init();
    $db->options(MYSQLI_OPT_READ_TIMEOUT, 60);
    $db->real_connect($host, $user, $password, null, (int) $port, null, MYSQLI_CLIENT_COMPRESS);
    echo $db->query('SELECT 42')->fetch_row()[0], "\n";
} catch (mysqli_sql_exception $error) {
    echo $error->getMessage(), "\n";
}
