#!/usr/bin/env bash
# Reads, watches and locks keys in Pontoon, using only curl 7.84 or later.
#
#   pontoon.sh get KEY                      print the value of KEY
#   pontoon.sh watch KEY FILE [COMMAND...]  write KEY to FILE, and run COMMAND, now and after each change
#   pontoon.sh lock NAME COMMAND...         run COMMAND while holding the lock NAME
#   pontoon.sh register KEY VALUE           keep KEY in the store while this is running
#
# Copy the parts that you need. PONTOON_ENDPOINTS has the client ports of the members. If they use TLS, set
# PONTOON_CA to the file with their CA certificate (pontoon ca), and PONTOON_TOKEN to an access token.
set -u
stop=

# curl without a proxy. The token is not on the command line, where other users could read it.
curl() {
  local config
  config=$(
    [[ ${PONTOON_CA-} ]] && printf 'cacert = "%s"\nproto-default = https\n' "$PONTOON_CA"
    [[ ${PONTOON_TOKEN-} ]] && printf 'header = "Authorization: Bearer %s"\n' "$PONTOON_TOKEN"
  )
  command curl --noproxy '*' -K <(printf '%s\n' "$config") "$@"
}
IFS=, read -ra MEMBERS <<<"${PONTOON_ENDPOINTS:-127.0.0.1:9121,127.0.0.1:12380,127.0.0.1:22380}"

# call CURL_ARGUMENTS... PATH: retries a request until a member responds, and prints status, ETag and lease.
# A write takes effect only once, because all attempts have the same Idempotency-Key.
call() {
  local i response key="Idempotency-Key: $(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')"
  for ((i = 0; i < 100; i++)); do
    response=$(curl -s -m 2 -o /dev/null -w '%{http_code} %header{etag} %header{kv-lease}' -H "$key" \
      "${@:1:$#-1}" "${MEMBERS[i % ${#MEMBERS[@]}]}${!#}")
    case $response in 000* | 429* | 5*) sleep 0.1 ;; *) echo "$response"; return ;; esac
  done
  echo "no member is responding" >&2
  return 1
}

# encode KEY: percent-encodes a key.
encode() { printf %s "$1" | od -An -v -tx1 | tr -d ' \n' | sed 's/../%&/g'; }

rejected() { [[ $1 ]] && echo "the cluster rejected the request: HTTP $1" >&2; exit 1; }

get() {
  local member status file
  file=$(mktemp) # because a response can be incomplete
  for member in "${MEMBERS[@]}"; do
    status=$(curl -s -m 5 -o "$file" -w '%{http_code}' "$member/v1/kv/$(encode "$1")") &&
      [[ $status != 429 && $status != 5* ]] && break
  done
  [[ $status = 200 ]] && cat "$file"
  rm "$file"
  [[ $status = 200 ]] || rejected "$status"
}

# keep_alive LEASE START PROCESS: renews a lease until the process has ended or the lease may be lost. START is
# $SECONDS before the lease was created. A renewal lasts for 10 s: 6 until the last attempt, 2 for that, and 1 for
# rounding.
keep_alive() {
  local start=$2 sent status i=0
  while ((SECONDS - start < 6)) && kill -0 "$3" 2>/dev/null && [[ ! $stop ]]; do
    if ((SECONDS - start < 3)); then
      sleep 0.5 >/dev/null & wait $! # "wait" can be interrupted by a trap
      continue
    fi
    sent=$SECONDS
    status=$(curl -s -m 2 -o /dev/null -w '%{http_code}' -X PUT "${MEMBERS[i % ${#MEMBERS[@]}]}/v1/leases/$1")
    case $status in
      200) start=$sent ;;
      404) return ;;
      *) sleep 0.1; ((i++)) ;;
    esac
  done
}

lock() {
  local key start status etag lease command
  key=$(encode "$1")
  shift
  while
    start=$SECONDS
    read -r status etag lease < <(call -X PUT -H 'If-None-Match: *' -d "$HOSTNAME" "/v1/kv/$key?ttl=10s")
    [[ $status = 412 ]]
  do # the lock is taken: wait for a change, for up to 5 seconds
    curl -s -m 8 -o /dev/null -H 'Prefer: wait=5' -H "If-None-Match: $etag" \
      "${MEMBERS[RANDOM % ${#MEMBERS[@]}]}/v1/kv/$key" || sleep 0.1
  done
  [[ $status = 201 ]] || rejected "$status"
  # The fencing token increases with each holder. Writes to other systems should contain it, so that they can
  # reject previous holders. For writes to Pontoon, use a transaction with this condition:
  # {"key": NAME, "create_revision": TOKEN}
  PONTOON_FENCE=${etag//\"/} "$@" &
  command=$!
  trap 'kill $command' TERM INT
  (trap - TERM INT; keep_alive "$lease" "$start" $command; kill -9 $command) >/dev/null 2>&1 &
  while kill -0 $command 2>/dev/null; do wait $command; done # a trap interrupts "wait"
  wait $command
  status=$?
  call -X DELETE "/v1/leases/$lease" >/dev/null
  return $status
}

register() {
  local start status etag lease
  trap 'stop=yes' TERM INT
  until [[ $stop ]]; do # again after an outage that was longer than 10 s
    start=$SECONDS
    read -r status etag lease < <(call -X PUT --data-raw "$2" "/v1/kv/$(encode "$1")?ttl=10s") || continue
    [[ $status = 20* ]] || rejected "$status"
    keep_alive "$lease" "$start" $$
  done
  call -X DELETE "/v1/leases/$lease" >/dev/null
}

watch() {
  local key file=$2 etag='"0"' status new i=0
  key=$(encode "$1")
  shift 2
  while :; do
    read -r status new < <(curl -s -m 6 -o "$file.new" -w '%{exitcode}:%{http_code} %header{etag}' -H 'Prefer: wait=4' \
      -H "If-None-Match: $etag" "${MEMBERS[i % ${#MEMBERS[@]}]}/v1/kv/$key")
    case $status in
      0:200) etag=$new; mv "$file.new" "$file"; "$@" ;;
      0:304) ;;
      0:404) etag='"0"' ;; # wait until the key exists
      0:40*) rejected "${status#0:}" ;;
      *) sleep 0.1; ((i++)) ;; # also after an incomplete response
    esac
  done
}

case ${1-} in
  get | watch | lock | register) "$@" ;;
  *) sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"; exit 2 ;;
esac
