# Creates a cluster from the sample configuration, on one machine.
need_ports 7601 7602 7603
awk '/^postgres =/ { next }
    /^address =/ { $3 = "\"127.0.0.1:" 7600 + ++nodes "\"" }
    /^data_dir =/ { $3 = "\"node-" nodes "\"" }
    { sub(/, "sql"/, ""); print }' deploy/regions/cluster.toml >cluster.toml
printed create NAME north-1 &
eventually meridian health --node north-1 --service live
systemctl start meridian@{south,witness}-1
eventually meridian health --node north-1
kv-cli --endpoint 127.0.0.1:7601 put a 1
expect 1 value --endpoint 127.0.0.1:7602 a
