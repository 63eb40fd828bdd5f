# Three members on one machine. Build the image as the Dockerfile says, and then run, with Compose 2 or later:
#
#   docker compose -f docs/deploy/compose.yaml up --wait
#
# There is no TLS and there are no users. Every process on this machine, and every container in the members' network,
# can read and change all keys. docs/operate/containers.md has the procedures.
name: oarlock

x-member: &member
  image: localhost/oarlock:local
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    # Change this to `existing` after the first start. Otherwise three lost volumes make a new, empty cluster.
    ETCD_INITIAL_CLUSTER_STATE: new
    ETCD_INITIAL_CLUSTER: m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
    ETCD_SELF_REPAIR: "true"
    ETCD_DATA_DIR: /var/lib/oarlock/data
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_LISTEN_METRICS_URLS: http://0.0.0.0:2381
  healthcheck:
    # The image has no HTTP client, so bash sends the request.
    test:
      - CMD
      - bash
      - -c
      - >-
        exec 3<>/dev/tcp/127.0.0.1/2381 && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3
        && read -r _ status _ <&3 && test "$$status" = 200
    interval: 5s
    timeout: 10s
    start_period: 20m

services:
  m1:
    <<: *member
    command:
      - --name=m1
      - --advertise-client-urls=http://m1:2379
      - --initial-advertise-peer-urls=http://m1:2380
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["m1:/var/lib/oarlock"]
  m2:
    <<: *member
    command:
      - --name=m2
      - --advertise-client-urls=http://m2:2379
      - --initial-advertise-peer-urls=http://m2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["m2:/var/lib/oarlock"]
  m3:
    <<: *member
    command:
      - --name=m3
      - --advertise-client-urls=http://m3:2379
      - --initial-advertise-peer-urls=http://m3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["m3:/var/lib/oarlock"]

volumes:
  m1:
  m2:
  m3:
