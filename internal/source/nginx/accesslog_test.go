package nginx

import (
	"strings"
	"testing"
)

func TestKeysForTheAccessLogWorkOrAreReported(t *testing.T) {
	for _, c := range []struct{ key, value, format, problem string }{
		{"log-format-upstream", `{"a": "${Host}x",' '"b": \'$status\'}`, `{"a": "${host}x","b": '${status}'}`, ""},
		{"log-format-upstream", "$geoip2_city $uri $geoip2_city $otel", "${unknown} ${uri} ${unknown} ${unknown}",
			"never have a value: $geoip2_city, $otel"},
		{"disable-access-log", "true", "off", ""},
		{"disable-http-access-log", "true", "off", ""},
		{"disable-access-log", "false", "${remote_addr} - ", ""},
		{"access-log-path", "/dev/stdout", "${remote_addr} - ", ""},
		{"http-access-log-path", "/logs/a.log", "${remote_addr} - ", "to its standard output"},
		{"enable-syslog", "true", "${remote_addr} - ", "to its standard output"},
		{"skip-access-log-urls", "~(", "${remote_addr} - ", "is not a regular expression"},
	} {
		g := ParseInstallation(Installation{Data: map[string]string{c.key: c.value}})
		format, problems := "off", strings.Join(g.Findings.Texts(), "\n")
		if g.AccessLog != nil {
			format = g.AccessLog.Format.String()
		}
		if !strings.HasPrefix(format, c.format) || !strings.Contains(problems, c.problem) ||
			(problems == "") != (c.problem == "") || len(g.IgnoredKeys) > 0 {
			t.Errorf("%s %q: format %q, problems %q, ignored %q", c.key, c.value, format, problems, g.IgnoredKeys)
		}
	}
}
