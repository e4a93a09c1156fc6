#!/bin/sh
# A client of the agent: acquires the lock $1 for an hour, and writes the responses to $2.
# It disconnects once the file $2.close exists.
{
  echo '{"id":1,"do":"hello","version":2}'
  echo '{"id":2,"do":"acquire","name":"'"$1"'","ttl_ms":3600000}'
  until [ -e "$2.close" ]; do
    sleep 1
  done
} | leasehold agent | cat > "$2"
