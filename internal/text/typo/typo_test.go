package typo

import "testing"

func TestSimilar(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{"web", "wbe", true}, {"web", "webs", true}, {"web", "eb", true}, {"web", "wep", true}, {"web", "db", false},
		{"web", "web", false},
		{"nginx", "nginks", true}, {"nginx", "ngixn", true}, {"front", "backend", false}, {"", "a", true},
		{"a", "bcd", false},
	} {
		if IsSimilar(c.a, c.b) != c.want || IsSimilar(c.b, c.a) != c.want {
			t.Errorf("%q and %q: want %t", c.a, c.b, c.want)
		}
	}
}

func TestANameExtendsThoseWhoseWordsItHas(t *testing.T) {
	for short, want := range map[string]bool{"shop": true, "web": true, "shop-web": true, "shop-chart-web": true,
		"sho": false, "shop-db": false, "": false} {
		if ContainsWords("shop-chart-web", short) != want {
			t.Errorf("%q: want %t", short, want)
		}
	}
}

func TestAbbreviates(t *testing.T) {
	for _, c := range []struct {
		short, name string
		want        bool
	}{
		{"productcatalog", "productcatalogservice", true}, {"productcatalog", "boutique-productcatalogservice", true},
		{"boutique-productcatalog", "boutique-productcatalogservice", true}, {"ad", "shop-adservice", true},
		{"ad", "admin", false}, {"catalog", "productcatalog", false}, {"cartservice", "cart", false},
	} {
		if Abbreviates(c.short, c.name) != c.want {
			t.Errorf("%q and %q: want %t", c.short, c.name, c.want)
		}
	}
}
