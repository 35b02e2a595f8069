package nginx

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
)

// maxSubFilters is nginx's limit for the number of sub_filter directives in one block.
const maxSubFilters = 255

// compileSubFilter compiles sub_filter and the sub_filter_* directives, which replace strings in response bodies.
func (c *compiler) compileSubFilter(block *model.Snippet, d nginxconf.Directive) error {
	var filter model.SubFilter
	if block.SubFilter != nil {
		filter = *block.SubFilter
	}

	isOn := slices.Equal(d.Args, []string{"on"})
	isPair := len(d.Args) == 2 && d.Args[0] != "" && len(d.Args[0]) <= model.MaxSubFilterLength
	switch {
	case d.Name == "sub_filter" && isPair && len(filter.Pairs) < maxSubFilters:
		from, err := c.reader.parseTemplate(d.Args[0])
		if err != nil {
			return err
		}
		to, err := c.reader.parseTemplate(d.Args[1])
		if err != nil {
			return err
		}
		filter.Pairs = append(filter.Pairs, model.SubFilterPair{From: from, To: to})
	case d.Name == "sub_filter_types" && len(d.Args) > 0:
		types := strings.ToLower(strings.Join(d.Args, " "))
		filter.Types = append(filter.Types, "text/html") // nginx always filters this type
		filter.Types = append(filter.Types, strings.Fields(types)...)
	case d.Name == "sub_filter_once" && (isOn || isDirectiveOff(d)):
		filter.Once = &isOn
	case d.Name == "sub_filter_last_modified" && (isOn || isDirectiveOff(d)):
		filter.LastModified = &isOn
	default:
		return errInvalidArguments
	}

	block.SubFilter = &filter
	return nil
}
