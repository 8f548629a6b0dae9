# Three members on one machine, for experiments. In the root of the repository, create a secret that the image's user
# can read, and start them:
#   (umask 077; go run . secret > deploy/cluster.secret) && sudo chown 65532 deploy/cluster.secret
#   docker compose -f deploy/compose.yaml up --build --wait
x-member: &member
  build: {context: .., dockerfile: deploy/Dockerfile}
  restart: unless-stopped
  mem_limit: 1g # the data may use 40% of it
  secrets: [cluster.secret]
  environment:
    PONTOON_CLUSTER: https://one:12379,https://two:12379,https://three:12379
    PONTOON_SECRET_FILE: /run/secrets/cluster.secret
  healthcheck: # succeeds if this member knows a leader
    test: [CMD, /pontoon, leader, --endpoints, "127.0.0.1:9121", --timeout, 3s]
    interval: 5s
    timeout: 5s
    start_period: 1m

services:
  one:
    <<: *member
    command: [--id, "1"]
    ports: ["127.0.0.1:12380:9121"]
    volumes: ["one:/data"]
  two:
    <<: *member
    command: [--id, "2"]
    ports: ["127.0.0.1:22380:9121"]
    volumes: ["two:/data"]
  three:
    <<: *member
    command: [--id, "3"]
    ports: ["127.0.0.1:32380:9121"]
    volumes: ["three:/data"]

volumes: {one: {}, two: {}, three: {}}
secrets:
  cluster.secret:
    file: cluster.secret
