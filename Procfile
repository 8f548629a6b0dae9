# Three members on this machine: go tool goreman start
pontoon1: exec tools/start.sh --id 1 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 12380 --listen-etcd 127.0.0.1:12381 --data-dir pontoon-goreman-1
pontoon2: exec tools/start.sh --id 2 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 22380 --listen-etcd 127.0.0.1:22381 --data-dir pontoon-goreman-2
pontoon3: exec tools/start.sh --id 3 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 32380 --listen-etcd 127.0.0.1:32381 --data-dir pontoon-goreman-3

# goreman exits when every process has stopped at least once, even if all were restarted. This process prevents that.
idle: exec tail -f /dev/null
