package document

import "regexp"

var (
	kindValuePattern = regexp.MustCompile(`(?m)^kind *: *["']?(\w+)`)
	// metadataNamePattern matches the first name below the top-level metadata.
	metadataNamePattern = regexp.MustCompile(`(?m)^metadata *:.*\n(?:[ \t#{].*\n|\r?\n)*?[ \t]+name *: *["']?([^\s"']+)`)
)

// GuessUnparsedObject returns the kind and the name in the text of a document that cannot be parsed, such as a
// template. Both are empty if the document is valid, or does not show them.
func (d *Document) GuessUnparsedObject() (kind, name string) {
	if _, problem := d.JSON(); problem == nil {
		return "", ""
	}

	kindMatch := kindValuePattern.FindSubmatch(d.text)
	nameMatch := metadataNamePattern.FindSubmatch(d.text)
	if kindMatch == nil || nameMatch == nil {
		return "", ""
	}
	return string(kindMatch[1]), string(nameMatch[1])
}
