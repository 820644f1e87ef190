# Roundcube: four processes use its address books, sessions and caches. They call its classes,
# because its pages need a mail server.
source "$(dirname "$0")/../lib.sh"
needs php8.2-{cli,intl,mbstring,pgsql,xml} php-pear php-mail-mime
unpack 'roundcube-core=1.6*'
export ROUNDCUBE=$app/usr/share/roundcube/ ROUNDCUBE_CONFIG_DIR=$work
cp "$app/etc/roundcube/defaults.inc.php" .
cat >config.inc.php <<CONFIG
<?php
\$config['db_dsnw'] = 'pgsql://$address';
\$config['log_dir'] = '$work';
CONFIG
roundcube() { php "$files/roundcube_client.php" "$@"; }
roundcube install
together 4 roundcube use
roundcube clean
# It logs the errors of most statements, and goes on.
[[ ! -s errors.log ]] || fail "$(cat errors.log)"
expect 'SELECT count(*), count(DISTINCT user_id), (SELECT count(*) FROM contactgroupmembers) FROM contacts' '36|4|36'
