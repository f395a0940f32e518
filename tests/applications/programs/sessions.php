<?php
// PHP sessions with phpredis. Each job is a request: it connects, and increments a counter in its session.
$url = parse_url(getenv("URL"));
ini_set("display_errors", "stderr");
ini_set("session.save_handler", "redis");
ini_set("session.save_path", "tcp://{$url['host']}:{$url['port']}?database=" . ltrim($url["path"], "/"));
ini_set("session.use_cookies", "0");
session_cache_limiter("");
session_id("visitor");

while (($line = fgets(STDIN)) !== false) {
    session_start();
    $count = $_SESSION["count"] = ($_SESSION["count"] ?? 0) + 1;
    session_write_close();
    file_put_contents(getenv("DONE"), "$count\n", FILE_APPEND);
    fwrite(STDOUT, $line);
}
