#!/usr/bin/env bash
# Checks the command-line reference against the `leasehold` on the PATH. checks.md runs it.
set -eu

page=docs/reference/cli.md
log=$(mktemp)
trap 'cat "$log"; rm "$log"' EXIT

# Prints the page's examples of a command.
examples() {
    sed -n "s/^\$ \(.*leasehold $1 .*\)/\1/p" "$page"
}

# Prints the long options that occur in standard input.
options() {
    grep -oE -- '--[a-z][a-z-]*' | sort -u
}

# Runs the command line $1 until the condition $2 holds. Fails if the command exits first.
run_until() {
    eval "exec $1" >"$log" 2>&1 &
    until eval "$2"; do
        kill -0 $!
        sleep 0.1
    done

    kill $!
    wait $! || true
}

commands=$(leasehold --help | awk '/^  [a-z]/ && $1 != "help" { print $1 }')
for command in $commands; do
    if [ -z "$(examples "$command")" ]; then
        echo "$page has no example of $command"
        exit 1
    fi
done

help=$(for command in $commands; do leasehold "$command" --help; done)
diff <(grep -E '^ {2,6}(-., )?--' <<<"$help" | options) <(options <"$page")

run_until "$(examples watch)" 'grep -q "^[0-9]" "$log"'
run_until "$(examples serve) --listen 127.0.0.1:0" 'grep -q http:// "$log"'
run_until "$(examples agent)" 'test -S ~/agent.sock'

# `top` needs a terminal, so its example is only parsed.
eval "$(examples top) --help" >/dev/null
