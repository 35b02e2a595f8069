package podconfig_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/gather/facts"
	"minato/internal/gather/podconfig"
)

func callsOf(c corev1.Container, data map[string]string) []facts.Call {
	pod := &corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{c}, Volumes: []corev1.Volume{{Name: "files"}}}}
	pod.Namespace = "shop"
	pod.Spec.Volumes[0].ConfigMap = &corev1.ConfigMapVolumeSource{}
	pod.Spec.Volumes[0].ConfigMap.Name = "config"
	return new(podconfig.CallFinder).Calls(pod, func(name string) *corev1.ConfigMap {
		if name != "config" {
			return nil
		}
		return &corev1.ConfigMap{Data: data}
	})
}

// text marks a guess with a question mark.
func text(calls []facts.Call) string {
	var all []string
	for _, c := range calls {
		all = append(all, c.String()+map[bool]string{true: "?"}[c.Guessed])
	}
	return strings.Join(all, " ")
}

// variables makes a container from lines of NAME=VALUE.
func variables(lines string) (c corev1.Container) {
	for line := range strings.SplitSeq(lines, "\n") {
		name, value, _ := strings.Cut(line, "=")
		c.Env = append(c.Env, corev1.EnvVar{Name: name, Value: value})
	}
	return c
}

func inFile(name, content string) []facts.Call {
	return callsOf(corev1.Container{VolumeMounts: []corev1.VolumeMount{{Name: "files"}}}, map[string]string{name: content})
}

func TestAddressesInVariables(t *testing.T) {
	for lines, want := range map[string]string{
		"WIKI_ADDR=wiki:81":                                   "wiki:81",
		"API=http://api/v1?x=1":                               "http://api:80",
		"API_URL=HTTPS://Api.Shop.svc":                        "https://api.shop.svc:443",
		"BROKERS=a:9092,b:9092":                               "a:9092 b:9092",
		"URL=jdbc:postgresql://db/shop":                       "postgresql://db:5432",
		"URL=mongodb://a:1,b:2/shop":                          "mongodb://a:1 mongodb://b:2",
		"URL=http://[2001:db8::1]:81":                         "http://[2001:db8::1]:81",
		"TARGET=dns:///api:50051":                             "api:50051",
		"DB_HOST=db\nDB_PORT=5433":                            "db:5433",
		"PGPORT=5433\nPGHOST=db":                              "db:5433",
		"DB1_HOST=a\nDB2_HOST=b\nDB2_PORT=2\nDB1_PORT=1":      "a:1 b:2",
		"DB_HOST=db\nPORT=8080":                               "db",
		"SHOP_API_URL=http://api\nAPI_PORT=81":                "http://api:81",
		"NAME=db\nURL=redis://$(NAME):6380":                   "redis://db:6380",
		"URL=redis://$(NAME):6380\nNAME=db":                   "", // the kubelet expands only those before
		"URL=http://api:$(UNSET)":                             "http://api",
		"JAVA_OPTS=-Xmx1g -Ddb.host=db -Ddb.port=1":           "db:1",
		"DB=Server=tcp:db,1433;User Id=x;Password=y":          "db:1433",
		"USER_SERVICE=api:81":                                 "api:81",
		"URL=redis://db:6379,password=P@ssw0rd":               "",
		"DB_URL=Server=db;Password=P@ss:123":                  "db?",
		"DB_URL=postgres://admin:12 # 34@db":                  "",
		"CACHE=redis:6379":                                    "redis:6379?",
		"IMAGE=redis:7000":                                    "",
		"LISTEN_ADDR=web:80\nADDR=0.0.0.0:80\nURL=:80":        "",
		"ADDR=localhost.:80\nURL=http://127.0.0.1\nAT=12:30":  "",
		"CORS_ORIGINS=http://web\nNO_PROXY=web:80":            "",
		"KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:9092":   "",
		"AUTH_URL=http://auth\nDB_HOST_PASSWORD=other:1234":   "http://auth:80",
		"LOGIN=admin:1234\nBASIC_AUTH=admin:1234\nKEY=a:1234": "",
		"URL=postgres://admin:1234@db/shop":                   "postgres://db:5432",
		"URL=postgres://admin:12/34@db/shop":                  "", // admin:12 may be a host
		"DSN=admin:1234@tcp(db:3306)/shop":                    "db:3306",
		"PASSWORD=1234\nX=admin:$(PASSWORD)":                  "",
	} {
		if got := text(callsOf(variables(lines), nil)); got != want {
			t.Errorf("%q: got %q, want %q", lines, got, want)
		}
	}
}

func TestAddressesInCommandsAndConfigMaps(t *testing.T) {
	data := map[string]string{"HOST": "db", "PORT": "5433", "a.conf": "url = http://a\n", "b.conf": "url = http://b\n"}
	for container, want := range map[string]string{
		`args: [--backend, "api:81", "--listen=web:80"]`:                                  "api:81",
		`command: [sh, -c, "until nc -z -w 2 db 5432; do sleep 1; done"]`:                 "db:5432",
		`command: [sh, -c, "pg_isready -h db -p 5433 && curl -u admin:1234 api:81"]`:      "db:5433",
		`command: [sh, -c, "chown -R db:999 /data; until nslookup db; do sleep 1; done"]`: "db",
		`command: [redis-cli, -a, -hush, -h, db]`:                                         "",
		`command: [mysql, -h, db, -p1234]`:                                                "db",
		`args: [--password, "admin:1234", --server, "api:81"]`:                            "api:81",
		`{env: [{name: H, value: db}], command: [sh, -c, "wget http://${H}:81/"]}`:        "http://db:81?",
		`envFrom: [{prefix: DB_, configMapRef: {name: config}}, {secretRef: {}}]`:         "db:5433 http://a:80 http://b:80",
		`envFrom: [{configMapRef: {name: unreadable}}]`:                                   "",
		`volumeMounts: [{name: files, subPath: b.conf}]`:                                  "http://b:80",
		`env: [{name: DB_HOST, valueFrom: {configMapKeyRef: {name: config, key: HOST}}}]`: "db",
		`env: [{name: NS, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}},
 {name: URL, value: "http://api.$(NS)"}]`: "http://api.shop:80",
	} {
		var c corev1.Container
		if err := yaml.UnmarshalStrict([]byte(container), &c); err != nil {
			t.Fatal(err)
		}
		if got := text(callsOf(c, data)); got != want {
			t.Errorf("%s: got %q, want %q", container, got, want)
		}
	}
}

func TestAddressesInFiles(t *testing.T) {
	for _, c := range []struct{ name, content, want string }{
		{"a.yaml", "db:\n  host: db\n  port: 5433\ncache:\n  port: 6380\n  host: cache\n", "db:5433 cache:6380"},
		{"a.yaml", "targets:\n- a:81\n- b:82 # c:83\n# - d:84\n", "a:81 b:82"},
		{"a.yaml", "users:\n  - admin:1234\nserver: api:81\n", "api:81"},
		{"a.json", "{\n \"api\": {\n  \"url\": \"http://api:81/\",\n  \"token\": \"a:1234\"\n }\n}\n", "http://api:81"},
		{"a.ini", "[db]\nhost = db\nport = 1\n[cache]\nhost = cache\nport = 2\n", "db:1 cache:2"},
		{"a.properties", "spring.redis.host=cache\nspring.redis.port=6380\nserver.port=80\n", "cache:6380"},
		{"nginx.conf", "upstream app {\n server web:81;\n}\nlocation / {\n proxy_pass http://app;\n}\n", "web:81"},
		{"a.rules", "match:\n  host: nas\n", "nas?"},
		{"job.py", "host = env\nport = 25\nget(\"http://api.shop.svc:81/\")\n", "http://api.shop.svc:81?"},
		{"envoy.yaml", "socket_address:\n  address: api\n  port_value: 81\n", "api:81?"},
		{"fluent-bit.conf", "[OUTPUT]\n  Host api\n  Port 81\n", "api:81"},
		{"a.ini", "url = http://api:81 ; was http://api:82\n", "http://api:81"},
		{"a.properties", "url=amqp://admin:12\\\n  34@db\n", ""},
		{"a.yaml", "url: postgres://admin:12\n  34@db\n", ""},
		{"index.html", "<a href=\"http://api\">\n", ""},
		{"htpasswd", "admin:1234\n", ""},
	} {
		for form, content := range map[string]string{"plain": c.content, "with a BOM": "\ufeff" + c.content,
			"with CRLF": strings.ReplaceAll(c.content, "\n", "\r\n"), "with tabs": strings.ReplaceAll(c.content, " = ", "\t=\t")} {
			if got := text(inFile(c.name, content)); got != c.want {
				t.Errorf("%q, %s: got %q, want %q", c.content, form, got, c.want)
			}
		}
	}
}

func TestACallKnowsWhereItsHostAndItsPortAreWritten(t *testing.T) {
	c := inFile("a.yaml", "# the database\ndb:\n  host: db\n  port: 5433\n")[0]
	want := facts.Setting{Name: "a.yaml", ConfigMap: "config", Field: "data[a.yaml]", Line: 2}
	if c.HostSetting != want || c.PortSetting.Line != 3 {
		t.Errorf("%+v", c)
	}
	c = callsOf(corev1.Container{Command: []string{"sh"}, Args: []string{"-c", "set -e\nnc -z db 5432"}}, nil)[0]
	if c.HostSetting.Field != "spec.containers[0].args[1]" || c.HostSetting.Line != 1 {
		t.Errorf("%+v", c)
	}
}

func TestNoPartOfACredentialIsTakenForAnAddress(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	parts := []string{"hush", "hush", "4242", "4242", ":", ":", "/", "@", "#", "?", "=", ",", ";", ".", "-", "%", "!",
		"&", " "}
	for range 20000 {
		var password string
		for range 1 + random.IntN(6) {
			password += parts[random.IntN(len(parts))]
		}
		if strings.Contains(password, " ") && strings.Contains(":"+password, "://") {
			continue // no reader could tell this from two URLs
		}
		both := "hush:" + password
		for _, calls := range [][]facts.Call{
			callsOf(variables("DB_URL=postgres://"+both+"@db:5432/shop"), nil),
			callsOf(variables("DB_DSN="+both+"@tcp(db:3306)/shop"), nil),
			callsOf(variables("URL=redis://db:6379,password="+strings.NewReplacer(",", "", " ", "").Replace(password)), nil),
			callsOf(variables("ADMIN_PASSWORD="+both+"\nNOTE=a $(ADMIN_PASSWORD) b"), nil),
			callsOf(corev1.Container{Args: []string{"--user", both, "http://" + both + "@db"}}, nil),
			inFile("a.yaml", "db:\n  password: \""+both+"\"\n  url: redis://"+both+"@db\n"),
		} {
			if got := fmt.Sprintf("%#v %[1]v", calls); strings.Contains(got, "hush") || strings.Contains(got, "4242") {
				t.Fatalf("the password %q shows in %v, at %v", password, calls, calls[0].HostSetting)
			}
		}
	}
}

func TestPasswordsThatLookLikeAddresses(t *testing.T) {
	variable := func(lines string) []facts.Call { return callsOf(variables(lines), nil) }
	command := func(args ...string) []facts.Call { return callsOf(corev1.Container{Args: args}, nil) }
	for name, c := range map[string]struct {
		calls []facts.Call
		want  string
	}{
		"a name like grpc_pass":  {variable("RPC_PASS=hush:42\nS3_PASS=hush:43\nPROXY_PASS=hush:44"), ""},
		"a comma in an option":   {variable("URL=mysql://db:1;password=a,hush"), "mysql://db:1"},
		"an option with a dot":   {variable("URL=redis://db:1,ssl.password=a@hush"), ""},
		"a short key":            {variable("DB_URL=Server=db;Pass=a@hush:42"), "db?"},
		"a key in the password":  {variable("DSN=hush:42,pwd=a@tcp(db:1)/"), ""},
		"a comment in a DSN":     {variable("DSN=hush:42 # a@tcp(db:1)/"), ""},
		"an @ before a comment":  {variable("URL=redis://a:b@hush # c@db"), ""},
		"a space and a comment":  {variable("URL=redis://hush:42 a # b@db"), ""},
		"the value of a flag":    {command("server", "--password", "a@hush:42", "--backend", "api:81"), "api:81"},
		"a user with a domain":   {command("server", "-u", "a@hush:42"), ""},
		"JSON in one line":       {inFile("a.json", `{"url": "", "password": "a@hush:42"}`), ""},
		"three lines":            {inFile("a.properties", "url=amqp://hush:42\\\n a\\\n b@db\n"), ""},
		"an @ in both lines":     {inFile("a.yaml", "url: amqp://a:b@hush\n  c@db\n"), ""},
		"a gap below the key":    {inFile("a.yaml", "users:\n\n# all\n  - hush:42\n"), ""},
		"an @ in the next key":   {inFile("a.json", "{\"url\": \"http://api\",\n\"@type\": 1}"), "http://api:80"},
		"a user that is no key":  {variable("DSN=user:hush@tcp(db:1)/"), "db:1"},
		"a comment after a list": {command("a ; b # --url hush:42"), ""},
	} {
		if got := text(c.calls); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestALongCommandGivesNoPartOfAnAddress(t *testing.T) {
	for length := range 220 {
		c := corev1.Container{Args: []string{"psql", strings.Repeat("x", length), "-h", "postgres", "-p", "5432"}}
		if got := text(callsOf(c, nil)); got != "postgres:5432" && got != "postgres" && got != "" {
			t.Errorf("after %d bytes: %q", length, got)
		}
	}
}

func FuzzCalls(f *testing.F) {
	f.Add("a:\n  - host: db\n    port: 1\nurl = x+y://u:p@[::1]:2,b/@ $(A) ${B:c} nc -z a 1 @tcp(")
	f.Fuzz(func(t *testing.T, content string) {
		c := variables("A=" + content)
		c.Args = []string{content, content}
		for _, call := range append(callsOf(c, nil), inFile("a", content)...) {
			if call.Host == "" || strings.ContainsAny(call.Host, "@/ \n\x00") {
				t.Errorf("%+v", call)
			}
		}
	})
}
