# The manual's procedures use these shell functions. docs/guides/deployment.md says how to load them.
# They read the file "servers" in the current directory, which has a line "ID HOST" for each server.

export RAFTCTL_TLS="$PWD/ops.pem,$PWD/ca.crt" RAFTCTL_TOKEN_FILE="$PWD/token"

ids() { awk 'NF { print $1 }' servers; }
hosts() { awk 'NF { print $2 }' servers; }
addresses() { hosts | sed 's/$/:7000/'; }
join_list() { addresses | paste -s -d , -; }
urls() { hosts | sed 's|.*|https://&:8000/raft/|' | paste -s -d ' ' -; }
targets() { hosts | sed 's/.*/- targets: ["&:8000"]/'; }

# leader_last prints the IDs in the order for a rolling restart.
leader_last() (
	leader=$(raftctl status $(addresses) | awk '$3 == "leader" { print $1 }')
	for id in $(ids); do [ "$id" = "$leader" ] || echo "$id"; done
	echo "$leader"
)

# put FILE MACHINE:PATH OWNER MODE copies a file. It ends with a rename, so a running program never reads half of the file.
put() (
	machine=${2%%:*} file=${2#*:}
	# If the connection breaks, cat succeeds with a part of the file, so the size must match.
	size=$(wc -c < "$1") || exit
	ssh "$machine" "umask 022 && mkdir -p ${file%/*} && umask 077 && cat > $file.new && [ \$(wc -c < $file.new) -eq $size ] &&
		chown $3 $file.new && chmod $4 $file.new && mv -f $file.new $file" < "$1"
)

# install_server ID installs the service on the machine of that name, but does not start it.
install_server() (
	host=$(awk -v id="$1" '$1 == id { print $2 }' servers)
	[ -n "$host" ] || { echo "the file servers does not list $1" >&2; exit 1; }
	printf '%s\n' "ID=$1" "HOST=$host" "JOIN=$(join_list)" \
		'KV_FLAGS=-tls-cert /etc/kv/server.pem -tls-ca /etc/kv/ca.crt -https' > "$1.env" &&
		ssh "$1" 'getent passwd kv > /dev/null || useradd --system kv' &&
		put bin/kv "$1:/usr/local/bin/kv" root 755 &&
		put bin/raftctl "$1:/usr/local/bin/raftctl" root 755 &&
		put token "$1:/etc/kv.token" kv 400 &&
		put "$1.env" "$1:/etc/kv.env" root 644 &&
		put deploy/kv.service "$1:/etc/systemd/system/kv.service" root 644 &&
		ssh "$1" systemctl daemon-reload
)
