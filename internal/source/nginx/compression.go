package nginx

import (
	"cmp"
	"regexp"
	"strings"

	"minato/internal/model"
)

// defaultCompressedTypes are the media types that ingress-nginx compresses by default.
const defaultCompressedTypes = "text/css text/javascript text/plain text/x-component font/opentype image/svg+xml " +
	"image/x-icon application/json application/javascript application/x-javascript application/xml " +
	"application/atom+xml application/rss+xml application/xhtml+xml application/vnd.ms-fontobject " +
	"application/x-font-ttf application/x-web-app-manifest+json"

// Default compression levels of ingress-nginx.
const (
	defaultGzipLevel   = 1
	defaultBrotliLevel = 4
)

func (g *GlobalConfig) readCompression(keys *reader) {
	compression := &model.Compression{}
	compression.Gzip = keys.readEncoding(encodingKeys{
		enableKey:        "use-gzip",
		keyPrefix:        "gzip",
		defaultLevel:     defaultGzipLevel,
		maxLevel:         9,
		defaultMinLength: 256,
		defaultTypes:     defaultCompressedTypes,
	})
	compression.Brotli = keys.readEncoding(encodingKeys{
		enableKey:        "enable-brotli",
		keyPrefix:        "brotli",
		defaultLevel:     defaultBrotliLevel,
		maxLevel:         11,
		defaultMinLength: 20,
		defaultTypes:     defaultCompressedTypes + " application/xml+rss",
	})

	if agents := keys.getString("gzip-disable"); agents != "" {
		if agents == "msie6" { // nginx's shorthand for old versions of Internet Explorer
			agents = `MSIE [4-6]\.`
		}
		// nginx reads a doubled backslash as a single one, and matches without regard to case.
		pattern, err := regexp.Compile("(?i)" + strings.ReplaceAll(agents, `\\`, `\`))
		if err != nil {
			keys.reportProblem("gzip-disable", "it has no effect, because minato does not support this regular expression")
		}
		compression.NoGzipUserAgents = pattern
	}

	if compression.Gzip != nil || compression.Brotli != nil {
		g.Compression = compression
	}
}

// encodingKeys describes the ConfigMap keys of one content encoding, and their defaults.
type encodingKeys struct {
	enableKey        string
	keyPrefix        string // "gzip" for the keys gzip-level, gzip-min-length and gzip-types
	defaultLevel     int
	maxLevel         int
	defaultMinLength int
	defaultTypes     string
}

// readEncoding returns the options of a content encoding, or nil if it is disabled. It validates the keys either way.
func (r *reader) readEncoding(enc encodingKeys) *model.CompressionOptions {
	options := &model.CompressionOptions{
		Level:     r.getInt(enc.keyPrefix+"-level", enc.maxLevel, enc.defaultLevel),
		MinLength: int64(r.getInt(enc.keyPrefix+"-min-length", 1<<30, enc.defaultMinLength)),
	}

	types := cmp.Or(r.getString(enc.keyPrefix+"-types"), enc.defaultTypes)
	options.Types = strings.Fields("text/html " + strings.ToLower(types))
	for i, mediaType := range options.Types {
		options.Types[i] = strings.Trim(mediaType, `"'`)
	}

	if !r.getBool(enc.enableKey) {
		return nil
	}
	return options
}
