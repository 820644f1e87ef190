# Trac: four clients file tickets, comment on them and read reports, through its web server.
source "$(dirname "$0")/../lib.sh"
pypi trac==1.6 psycopg2-binary==2.9.13 'setuptools<81'
trac-admin site initenv Orchard "postgres://$address"
trac-admin site permission add anonymous TRAC_ADMIN
tracd --single-env --hostname 127.0.0.1 --port "$port" site &
await /wiki

post() { http "$1" --cookie trac_form_token=1 --data __FORM_TOKEN=1 "${@:2}"; }
client() {
    local round ticket version
    for round in 1 2 3; do
        ticket=$(post /newticket --data "field_summary=Apples $1.$round&field_milestone=milestone1&submit=1" \
            --output /dev/null --write-out '%{redirect_url}')
        ticket=/ticket/${ticket##*/}
        version=$(http "$ticket" | grep -A1 'name="view_time"' | grep -oE -m1 '[0-9]{16}')
        post "$ticket" --data "comment=ripe&action=leave&view_time=$version&start_time=$version&submit=1"
        http "$ticket" | contains ripe
    done
    post "/wiki/Tree$1" --data 'action=edit&version=0&text=Grüne Birnen&save=1'
    http /report/1 | contains "Apples $1.3"
    http '/query?summary=~apples&group=milestone&order=priority' | contains "Apples $1.2"
    http '/search?q=GR%C3%BCNE&noquickjump=1' | contains "Tree$1"
    http /timeline | contains "Apples $1.1"
    http /roadmap | contains milestone1
}
together 4 client
expect "SELECT count(*), (SELECT count(*) FROM ticket_change WHERE newvalue = 'ripe') FROM ticket" '12|12'

trac-admin site milestone rename milestone1 harvest
expect "SELECT count(*) FROM ticket WHERE milestone = 'harvest'" 12
trac-admin site hotcopy copy
zcat copy/db/postgres-db-backup.sql.gz | contains 'Apples 4.3'
