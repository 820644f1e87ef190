<?php
// Calls Roundcube as its pages and tools do: install | use NUMBER | clean
define('INSTALL_PATH', getenv('ROUNDCUBE'));
require INSTALL_PATH . 'program/include/clisetup.php';

function check($holds, string $what): void
{
    if (!$holds) {
        fwrite(STDERR, "wrong: $what\n" . @file_get_contents('errors.log'));
        exit(1);
    }
}

function use_account(rcmail $mail, string $name): void
{
    $user = rcube_user::create($name, 'localhost');
    check($user && rcube_user::query($name, 'localhost')?->ID == $user->ID, 'the new user');
    $mail->set_user($user);
    $user->touch();
    check($user->save_prefs(['timezone' => 'Europe/Berlin'], true), 'preferences');
    check($user->insert_identity(['name' => 'Other', 'email' => "other-$name"]), 'an identity');

    $book = new rcube_contacts($mail->get_dbh(), $user->ID);
    $group = $book->create_group('Growers')['id'];
    $sessions = new rcube_session_db($mail->config);
    $own = $mail->get_cache('own', 'db', 600);
    $shared = new rcube_cache_db(null, "shared-$name", 600);
    foreach (range(1, 10) as $n) {
        $id = $book->insert(['name' => "Jürgen $n", 'email' => ["j$n@example.org"]], true);
        check($book->add_to_group($group, [$id]) == 1, 'a member of the group');
        check($sessions->write("$name-$n", "n|i:$n;") && $sessions->read("$name-$n") == "n|i:$n;", 'a session');
        foreach ([$own, $shared] as $cache) {
            $cache->set("key$n", $n);
            $cache->close();
            check($cache->get("key$n") == $n, 'a cache');
        }
    }
    check($book->search('name', 'jürgen 1')->count == 2, 'a search');
    $book->reset();
    check($book->delete([$id]) == 1, 'a deletion');
    $book->set_group($group);
    check($book->list_records()->count == 9, 'the group');
}

switch ($argv[1]) {
    case 'install':
        rcmail_utils::db_init(INSTALL_PATH . 'SQL');
        check(rcmail_utils::db_update(INSTALL_PATH . 'SQL', 'roundcube'), 'the version of the schema');
        break;
    case 'use':
        use_account($rcmail, "user$argv[2]@example.org");
        break;
    case 'clean':
        (new rcube_session_db($rcmail->config))->gc_db();
        rcmail_utils::db_clean(-1);
        rcmail_utils::indexcontacts();
        rcube_cache_db::gc();
}
