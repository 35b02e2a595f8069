//go:build linux

package apps

import (
	"fmt"
	"testing"
)

// app is a server and a task for its client. Both are scripts that start in an empty folder.
type app struct {
	name   string
	serve  string // at $PORT
	task   string // at https://$HOST
	isGRPC bool
}

var apps = []app{
	{name: "git", serve: `
		for front in $FRONTS; do git init -q --bare -b main $front; git -C $front config http.receivepack true; done
		exec lighttpd -D -f - <<-END
		server.port = $PORT
		server.document-root = "$PWD"
		server.modules = ("mod_setenv", "mod_alias", "mod_cgi")
		alias.url = ("/git" => "/usr/lib/git-core/git-http-backend")
		cgi.assign = ("" => "")
		setenv.set-environment = ("GIT_PROJECT_ROOT" => "$PWD", "GIT_HTTP_EXPORT_ALL" => "1")
		END`, task: `
		git init -q -b main sent; cp /mnt/large sent
		git -C sent add .; git -C sent -c user.name=test -c user.email=test@example.com commit -qm large
		git -C sent push https://$HOST/git/$FRONT main
		git clone https://$HOST/git/$FRONT got; cmp got/large /mnt/large`},
	{name: "rclone", serve: `exec rclone serve webdav . --addr :$PORT`, task: `
		mkdir -p 'sent/a\b'; cp /mnt/large sent
		for name in 'mnt-my\x2ddisk.mount' $'Icon\r' $'tab\tstop' '\first' 'a\b/c' '100% #1?.txt' 'a+b;c=d' 'a%2Fb' 港; do
			echo "$name" >"sent/$name"
		done
		export RCLONE_WEBDAV_URL=https://$HOST RCLONE_RETRIES=1 RCLONE_LOW_LEVEL_RETRIES=1
		export RCLONE_WEBDAV_ENCODING=Slash RCLONE_LOCAL_ENCODING=Slash
		rclone copy sent :webdav:$FRONT --dump headers 2>log || { grep ERROR log; exit 1; }
		grep -q Icon%0D log; grep -q my%5Cx2d log
		rclone copy :webdav:$FRONT got; diff -r sent got`},
	{name: "skopeo", serve: `
		echo "{version: 0.1, http: {addr: ':$PORT'}, storage: {filesystem: {rootdirectory: $PWD}}}" >config
		exec docker-registry serve config`, task: `
		echo $FRONT >front; tar cf layer.tar front -C /mnt large
		skopeo copy tarball:layer.tar docker://$HOST/$FRONT/image:1
		skopeo copy docker://$HOST/$FRONT/image:1 dir:got; zcat got/$(ls -S got | head -1) | cmp - layer.tar`},
	{name: "restic", serve: `exec rclone serve restic . --addr :$PORT`, task: `
		export RESTIC_REPOSITORY=rest:https://$HOST/$FRONT/ RESTIC_PASSWORD=secret
		restic init; restic backup /mnt/large; restic check --read-data
		restic dump latest /mnt/large | cmp - /mnt/large`},
	{name: "mercurial", serve: `
		for front in $FRONTS; do hg init $front; done
		printf '[paths]\n/=%s/*\n[web]\nallow-push=*\npush_ssl=false\n' $PWD >config
		exec hg serve --port $PORT --web-conf config`, task: `
		printf '[web]\ncacerts=/mnt/tls.crt\n' >.hgrc
		hg init sent; cp /mnt/large sent; hg -R sent commit -Am large -u test
		hg -R sent push https://$HOST/$FRONT
		hg clone https://$HOST/$FRONT got; cmp got/large /mnt/large`},
	{name: "etcd", isGRPC: true, serve: `
		exec etcd --listen-client-urls http://0.0.0.0:$PORT --advertise-client-urls http://127.0.0.1:$PORT`, task: `
		export ETCDCTL_ENDPOINTS=https://$HOST:443 ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m
		coproc etcdctl watch --rev 1 $FRONT
		etcdctl put $FRONT watched; grep -qm1 watched <&${COPROC[0]}
		etcdctl snapshot save snapshot; grep -q watched snapshot`},
}

const postgres = `
	cp /mnt/tls.* .; chown -R nobody .; PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)
	exec setpriv --reuid nobody bash -ec '
		initdb -U postgres --pwfile <(echo secret) data; echo "host all all all scram-sha-256" >data/pg_hba.conf
		exec postgres -D data -h "*" -k "" -p $PORT -l --ssl_cert_file=../tls.crt --ssl_key_file=../tls.key'`

func TestApplications(t *testing.T) {
	s := start(t)
	for _, a := range apps {
		t.Run(a.name, func(t *testing.T) {
			s.serve(t, a.name, a.serve)
			s.publish(t, a)
			for _, front := range fronts {
				t.Run(front, func(t *testing.T) { s.run(t, a.name, front, a.task) })
			}
		})
	}
	t.Run("psql", func(t *testing.T) {
		s.serve(t, "psql", postgres)
		s.apply(t, route("TLSRoute", "psql", "passthrough.gateway.test, terminate.gateway.test"))
		for mode, encrypted := range map[string]string{"passthrough": "t", "terminate": "f"} {
			for _, negotiation := range []string{"postgres", "direct"} {
				t.Run(mode+" "+negotiation, func(t *testing.T) {
					s.run(t, mode, "gateway", fmt.Sprintf(`
						export PGPASSWORD=secret PGSSLMODE=verify-full PGSSLROOTCERT=/mnt/tls.crt PGSSLNEGOTIATION=%s
						[ $(psql -h $HOST -U postgres -Atc 'select ssl from pg_stat_ssl where pid = pg_backend_pid()') = %s ]`,
						negotiation, encrypted))
				})
			}
		}
	})
}
