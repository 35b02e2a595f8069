package nginx

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
)

// defaultLogFormat must match the default of ingress-nginx, because the parsers of log collectors expect that format.
const defaultLogFormat = `$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent ` +
	`"$http_referer" "$http_user_agent" $request_length $request_time [$proxy_upstream_name] ` +
	`[$proxy_alternative_upstream_name] $upstream_addr $upstream_response_length $upstream_response_time ` +
	`$upstream_status $req_id`

// logVariables lists the variables that a log format may use in addition to the request variables.
const logVariables = "request status body_bytes_sent bytes_sent request_length request_time time_local time_iso8601 " +
	"msec server_protocol server_name https content_length content_type hostname pid realip_remote_addr " +
	"proxy_protocol_addr document_uri proxy_host proxy_upstream_name proxy_alternative_upstream_name upstream_addr " +
	"upstream_status upstream_response_length upstream_connect_time upstream_header_time upstream_response_time " +
	"upstream_cache_status remote_port"

var (
	logVariablePattern = regexp.MustCompile(`\$(?:\w+|\{\w+\})`)
	// logEscapePattern matches an escape sequence such as \", and the gap in 'a' 'b'. ingress-nginx wraps the log format
	// in single quotes, so nginx resolves the escapes and joins adjacent quoted strings.
	logEscapePattern = regexp.MustCompile(`\\["'\\tnr]|'\s+'`)
	logEscapes       = map[string]string{`\"`: `"`, `\'`: `'`, `\\`: `\`, `\t`: "\t", `\n`: "\n", `\r`: "\r"}
)

func (g *GlobalConfig) readAccessLog(keys *reader) {
	log := &model.AccessLog{LogUnknownHosts: keys.getBool("enable-access-log-for-default-backend")}

	escapeNone := keys.getBool("log-format-escape-none")
	escapeJSON := keys.getBool("log-format-escape-json")
	switch {
	case escapeNone:
		log.Escape = model.EscapeNone
	case escapeJSON:
		log.Escape = model.EscapeJSON
	}

	format := cmp.Or(keys.getString("log-format-upstream"), defaultLogFormat)
	unknown := parseLogFormat(format, log)
	if len(unknown) > 0 {
		keys.reportHint("log-format-upstream", "these variables never have a value: $%s", strings.Join(unknown, ", $"))
	}

	// skip-access-log-urls has the same syntax as block-user-agents, so reuse the parser for that key.
	var scratch GlobalConfig
	if err := scratch.addBlockedHeaders("request_uri", keys.getString("skip-access-log-urls")); err != nil {
		keys.reportHint("skip-access-log-urls", "%v, so its requests and those of the following entries are logged", err)
	}
	for _, rule := range scratch.BlockedHeaders {
		log.SkipURLs = append(log.SkipURLs, rule.Pattern)
	}

	disabled := keys.getBool("disable-access-log")
	httpDisabled := keys.getBool("disable-http-access-log")
	if !disabled && !httpDisabled {
		g.AccessLog = log
	}

	checkLogDestination(keys)
}

// checkLogDestination reports the keys that send the access log anywhere but to standard output.
func checkLogDestination(keys *reader) {
	const onlyStdout = "minato writes the access log to its standard output; collect it there"
	for _, key := range []string{"access-log-path", "http-access-log-path"} {
		path := cmp.Or(keys.getString(key), "/dev/stdout")
		if !containsWord("/dev/stdout /var/log/nginx/access.log", path) {
			keys.reportHint(key, onlyStdout)
		}
	}

	if keys.getBool("enable-syslog") {
		keys.reportHint("enable-syslog", onlyStdout)
	}
	keys.markHandled("syslog-host", "syslog-port")
}

// parseLogFormat parses an nginx log format into log, and returns the variables that the proxy does not know.
func parseLogFormat(format string, log *model.AccessLog) (unknown []string) {
	// Resolve escape sequences, and remove the gaps between quoted strings (logEscapes returns "" for those).
	format = logEscapePattern.ReplaceAllStringFunc(format, func(escape string) string { return logEscapes[escape] })

	var offset int
	for _, match := range logVariablePattern.FindAllStringIndex(format, -1) {
		start, end := match[0], match[1]
		name := strings.ToLower(strings.Trim(format[start:end], "${}"))
		// parseTemplate fails if name is not a known request variable.
		_, err := new(reader).parseTemplate("${" + name + "}")
		switch {
		case strings.HasPrefix(name, "upstream_http_"):
			log.LogsBackendResponseHeaders = true
		case strings.HasPrefix(name, "sent_http_"):
			log.LogsClientResponseHeaders = true
		case err != nil && !containsWord(logVariables, name):
			if !slices.Contains(unknown, name) {
				unknown = append(unknown, name)
			}
			name = model.UnknownVariable
		}

		log.Format = append(log.Format, model.TemplatePart{Literal: format[offset:start]}, model.TemplatePart{Variable: name})
		offset = end
	}

	log.Format = append(log.Format, model.TemplatePart{Literal: format[offset:]})
	return unknown
}
