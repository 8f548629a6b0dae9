# Three members on this machine: go tool goreman -exit-on-stop=false start
pontoon1: exec ./start.sh --id 1 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 12380 --listen-etcd 127.0.0.1:12381
pontoon2: exec ./start.sh --id 2 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 22380 --listen-etcd 127.0.0.1:22381
pontoon3: exec ./start.sh --id 3 --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 --port 32380 --listen-etcd 127.0.0.1:32381
