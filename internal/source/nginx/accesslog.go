package nginx

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// defaultLogFormat must stay that of ingress-nginx, because the parsers of log collectors expect it.
const defaultLogFormat = `$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent ` +
	`"$http_referer" "$http_user_agent" $request_length $request_time [$proxy_upstream_name] ` +
	`[$proxy_alternative_upstream_name] $upstream_addr $upstream_response_length $upstream_response_time ` +
	`$upstream_status $req_id`

// logVariables are known in a log format, beside the variables of a request.
const logVariables = "request status body_bytes_sent bytes_sent request_length request_time time_local time_iso8601 " +
	"msec server_protocol server_name https content_length content_type hostname pid realip_remote_addr " +
	"proxy_protocol_addr document_uri proxy_host proxy_upstream_name proxy_alternative_upstream_name upstream_addr " +
	"upstream_status upstream_response_length upstream_connect_time upstream_header_time upstream_response_time " +
	"upstream_cache_status remote_port"

var (
	logVariablePattern = regexp.MustCompile(`\$(?:\w+|\{\w+\})`)
	// ingress-nginx writes the format between single quotes, so nginx reads escapes in it, and joins several strings.
	logEscapePattern = regexp.MustCompile(`\\["'\\tnr]|'\s+'`)
	logEscapes       = map[string]string{`\"`: `"`, `\'`: `'`, `\\`: `\`, `\t`: "\t", `\n`: "\n", `\r`: "\r"}
)

// readAccessLog reads the keys for the access log.
func (g *GlobalConfig) readAccessLog(keys *reader) {
	log := &model.AccessLog{LogUnknownHosts: keys.getBool("enable-access-log-for-default-backend")}
	none := keys.getBool("log-format-escape-none")
	json := keys.getBool("log-format-escape-json")
	switch {
	case none:
		log.Escape = model.EscapeNone
	case json:
		log.Escape = model.EscapeJSON
	}

	if unknown := parseLogFormat(cmp.Or(keys.getString("log-format-upstream"), defaultLogFormat), log); len(unknown) > 0 {
		keys.reportHint("log-format-upstream", "these variables never have a value: $%s", strings.Join(unknown, ", $"))
	}

	var skipped GlobalConfig // the list has the same syntax as that of blocked headers
	if err := skipped.addBlockedHeaders("request_uri", keys.getString("skip-access-log-urls")); err != nil {
		keys.reportHint("skip-access-log-urls", "%v, so its requests and those of the following entries are logged", err)
	}

	for _, b := range skipped.BlockedHeaders {
		log.SkipURLs = append(log.SkipURLs, b.Pattern)
	}

	all := keys.getBool("disable-access-log")
	http := keys.getBool("disable-http-access-log")
	if !all && !http {
		g.AccessLog = log
	}

	const onlyStdout = "minato writes the access log to its standard output; collect it there"
	for _, key := range []string{"access-log-path", "http-access-log-path"} {
		if !containsWord("/dev/stdout /var/log/nginx/access.log", cmp.Or(keys.getString(key), "/dev/stdout")) {
			keys.reportHint(key, onlyStdout)
		}
	}

	if keys.getBool("enable-syslog") {
		keys.reportHint("enable-syslog", onlyStdout)
	}
	keys.markHandled("syslog-host", "syslog-port")
}

// parseLogFormat fills in the format of a log, and returns the variables that the proxy does not know.
func parseLogFormat(format string, log *model.AccessLog) (unknown []string) {
	format = logEscapePattern.ReplaceAllStringFunc(format, func(s string) string { return logEscapes[s] })
	end := 0
	for _, at := range logVariablePattern.FindAllStringIndex(format, -1) {
		name := strings.ToLower(strings.Trim(format[at[0]:at[1]], "${}"))
		switch _, err := new(reader).parseTemplate("${" + name + "}"); {
		case strings.HasPrefix(name, "upstream_http_"):
			log.UsesBackendHeaders = true
		case strings.HasPrefix(name, "sent_http_"):
			log.UsesSentHeaders = true
		case err != nil && !containsWord(logVariables, name):
			if !slices.Contains(unknown, name) {
				unknown = append(unknown, name)
			}
			name = model.UnknownVariable
		}

		log.Format = append(log.Format, model.TemplatePart{Literal: format[end:at[0]]}, model.TemplatePart{Variable: name})
		end = at[1]
	}

	log.Format = append(log.Format, model.TemplatePart{Literal: format[end:]})
	return unknown
}
