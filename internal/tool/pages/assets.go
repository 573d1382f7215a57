package pages

import (
	"embed"
	"fmt"
	"hash/crc32"
	"html/template"
	"net/http"
	"path"
	"sync"
)

//go:embed assets templates
var files embed.FS

// assetTypes is used instead of package mime, whose answers depend on the host's tables.
var assetTypes = map[string]string{
	"style.css": "text/css; charset=utf-8",
	"page.js":   "text/javascript; charset=utf-8",
	"icon.svg":  "image/svg+xml",
}

func readAsset(name string) []byte {
	content, _ := files.ReadFile(path.Join("assets", name)) // all of assetTypes are there
	return content
}

// assetLinks returns the address of each asset. An address changes with the asset's contents, so browsers can cache the asset.
var assetLinks = sync.OnceValue(func() map[string]string {
	links := map[string]string{}
	for name := range assetTypes {
		links[name] = link("asset", name, "v", fmt.Sprintf("%08x", crc32.ChecksumIEEE(readAsset(name))))
	}
	return links
})

func serveAsset(w http.ResponseWriter, r *http.Request, name string) {
	if assetTypes[name] == "" {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", assetTypes[name])
	w.Header().Set("Cache-Control", "private, max-age=31536000, immutable")
	_, _ = w.Write(readAsset(name))
}

// templates are parsed at the first request, so a program whose page is never opened does not pay for them.
var templates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"asset":     func(name string) string { return assetLinks()[name] },
		"link":      link,
		"name":      printableText,
		"text":      safeText,
		"number":    formatNumber,
		"integer":   func(n int) string { return formatNumber(int64(n)) },
		"count":     formatCount,
		"size":      formatSize,
		"age":       formatAge,
		"timestamp": formatTimestamp,

		"processorOf": processorOfTopic,
	}).ParseFS(files, "templates/*.html"))
})
