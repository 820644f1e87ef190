# An application in two regions, one of which is killed.
need_ports 5451 5452 7451 7452 7453 8451 8452
printed sql-tutorial
