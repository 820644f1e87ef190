# MediaWiki: four editors write pages that share a category and a template; jobs, search, update.
source "$(dirname "$0")/../lib.sh"
needs php8.2-{cli,intl,mbstring,pgsql,xml}
unpack 'mediawiki=1:1.39*' 'mediawiki-classes=1:1.39*'
wiki() { php "$app/usr/share/mediawiki/maintenance/$1.php" "${@:2}"; }
wiki install --dbtype postgres --dbserver "$PGHOST" --dbport "$PGPORT" --dbname "$PGDATABASE" --dbuser "$PGUSER" \
    --dbpass unused --confpath "$work" --server "http://127.0.0.1:$port" --scriptpath '' --pass only-for-this-test Orchard Ann
export MW_CONFIG_FILE=$work/LocalSettings.php
echo "\$wgDBerrorLog = '$work/errors.log'; \$wgRateLimits = [];" >>LocalSettings.php
PHP_CLI_SERVER_WORKERS=4 php -S "127.0.0.1:$port" -t "$app/usr/share/mediawiki" &>server.log &
await /api.php

api() { http /api.php --data "format=json&$1" "${@:2}"; }
edit() { api "action=edit&title=$1" --data-urlencode "appendtext=$2" --data-urlencode 'token=+\' | contains Success; }
editor() {
    edit "Tree$1" '{{Fruit}} Green [[apples]] [[Category:Trees]]'
    edit "Tree$1" " ripen in week $1"
    http "/index.php?title=Tree$1" | contains "week $1"
}
edit Template:Fruit Fruit
# Its upsert is an UPDATE and an INSERT, so the first pages of a category must not race.
edit Trees '[[Category:Trees]]'
together 4 editor
wiki runJobs
api 'action=query&list=categorymembers&cmtitle=Category:Trees' | contains Tree4
api 'action=query&list=search&srwhat=text&srsearch=ripen' | contains Tree4
http '/index.php?title=Special:RecentChanges' | contains Tree3
wiki update --quick
wiki updateSpecialPages
# Writers of its cache race in PostgreSQL too, and it goes on.
! grep -sE 'Error [0-9A-Z]{5} from' errors.log | grep -v '23505 from SqlBagOStuff' || fail "it has logged an error"
expect "SELECT cat_pages FROM mediawiki.category WHERE cat_title = 'Trees'" 5
