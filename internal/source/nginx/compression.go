package nginx

import (
	"cmp"
	"regexp"
	"strings"

	"minato/internal/model"
)

// compressedTypes are the media types that ingress-nginx compresses by default.
const compressedTypes = "text/css text/javascript text/plain text/x-component font/opentype image/svg+xml " +
	"image/x-icon application/json application/javascript application/x-javascript application/xml " +
	"application/atom+xml application/rss+xml application/xhtml+xml application/vnd.ms-fontobject " +
	"application/x-font-ttf application/x-web-app-manifest+json"

// The default levels.
const (
	gzipLevel   = 1
	brotliLevel = 4
)

// readCompression reads the keys for gzip and brotli.
func (g *GlobalConfig) readCompression(keys *reader) {
	encoding := func(on, name string, level, highest, length int, types string) *model.CompressionOptions {
		e := &model.CompressionOptions{
			Level:     keys.number(name+"-level", highest, level),
			MinLength: int64(keys.number(name+"-min-length", 1<<30, length)),
			Types:     strings.Fields("text/html " + strings.ToLower(cmp.Or(keys.text(name+"-types"), types))),
		}
		for i, t := range e.Types {
			e.Types[i] = strings.Trim(t, `"'`)
		}
		if !keys.flag(on) {
			return nil
		}
		return e
	}

	c := &model.Compression{
		Gzip:   encoding("use-gzip", "gzip", gzipLevel, 9, 256, compressedTypes),
		Brotli: encoding("enable-brotli", "brotli", brotliLevel, 11, 20, compressedTypes+" application/xml+rss"),
	}
	if agents := keys.text("gzip-disable"); agents != "" {
		if agents == "msie6" { // nginx's name for these
			agents = `MSIE [4-6]\.`
		}
		var err error
		if c.NoGzipUserAgents, err = regexp.Compile("(?i)" + strings.ReplaceAll(agents, `\\`, `\`)); err != nil {
			keys.problem("gzip-disable", "it has no effect, because minato does not support this regular expression")
		}
	}

	if c.Gzip != nil || c.Brotli != nil {
		g.Compression = c
	}
}
