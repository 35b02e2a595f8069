package nginx

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
)

// maxSubFilters is nginx's limit for sub_filter in one block.
const maxSubFilters = 255

// compileSubFilter compiles sub_filter and its options.
func (c *compiler) compileSubFilter(s *model.Snippet, d nginxconf.Directive) error {
	sub := *cmp.Or(s.SubFilter, new(model.SubFilter))
	on := slices.Equal(d.Args, []string{"on"})
	switch {
	case d.Name == "sub_filter" && len(d.Args) == 2 && d.Args[0] != "" && len(d.Args[0]) <= model.MaxSubFilterLength &&
		len(sub.Pairs) < maxSubFilters:
		from, fromErr := c.reader.parseTemplate(d.Args[0])
		to, toErr := c.reader.parseTemplate(d.Args[1])
		if err := cmp.Or(fromErr, toErr); err != nil {
			return err
		}
		sub.Pairs = append(sub.Pairs, model.SubFilterPair{From: from, To: to})
	case d.Name == "sub_filter_types" && len(d.Args) > 0:
		sub.Types = append(append(sub.Types, "text/html"), strings.Fields(strings.ToLower(strings.Join(d.Args, " ")))...)
	case d.Name == "sub_filter_once" && (on || isDirectiveOff(d)):
		sub.Once = &on
	case d.Name == "sub_filter_last_modified" && (on || isDirectiveOff(d)):
		sub.LastModified = &on
	default:
		return errInvalidArguments
	}

	s.SubFilter = &sub
	return nil
}
