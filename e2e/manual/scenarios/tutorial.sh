# Two regions in containers, one of which is killed. The built `meridian` must be static.
need_ports 5433 5434 7401 7402
# Not the project of someone who follows the tutorial on this machine: its end deletes the volumes.
export COMPOSE_PROJECT_NAME=meridian-tutorial-test MERIDIAN_BIN=$programs/meridian
compose='docker compose'
$compose version &>/dev/null || compose=docker-compose
at_exit() { $compose -f "$root/deploy/compose.yaml" down --volumes --timeout 1; }
printed tutorial 'docker compose' "$compose"
