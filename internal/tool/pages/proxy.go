package pages

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"unicode"
)

// forwardingHeaders show that a request comes through a proxy, which a page without AllowRemote refuses.
var forwardingHeaders = []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip", "Via"}

// ParseOrigin returns an origin as a browser writes it into the header Origin: in lower case, without the scheme's
// default port and without a final slash.
func ParseOrigin(text string) (string, error) {
	u, err := url.Parse(strings.ToLower(text))
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" {
		return "", fmt.Errorf("%q is not an origin such as http://ops.example.com:8080", text)
	}
	if strings.ContainsFunc(u.Host, func(r rune) bool { return r == '*' || r > unicode.MaxASCII }) {
		return "", fmt.Errorf("the origin %q must name one host, in ASCII", text)
	}
	defaultPort := map[string]string{"http": ":80", "https": ":443"}[u.Scheme]
	origin := u.Scheme + "://" + strings.TrimSuffix(strings.TrimSuffix(u.Host, defaultPort), ":")
	if u.User != nil || (u.Path != "" && u.Path != "/") || u.RawQuery != "" || u.Fragment != "" {
		return "", fmt.Errorf("an origin has only a scheme, a host and a port: write %s", origin)
	}
	return origin, nil
}

// trustOrigins lets the pages of these origins make changes.
func (s *Site) trustOrigins(origins []string) error {
	for _, text := range origins {
		origin, err := ParseOrigin(text)
		if err != nil {
			return err
		}
		if err := s.origins.AddTrustedOrigin(origin); err != nil {
			return err
		}
	}
	return nil
}

// originRefusal explains why a change is refused that seems to come from another site.
func (s *Site) originRefusal(r *http.Request) string {
	const refusal = "Changes are accepted only from the page itself."
	if r.Header.Get("Sec-Fetch-Site") != "" {
		return refusal
	}

	// Without TLS, browsers send no Sec-Fetch-Site. Then Origin is compared with Host, which a proxy may have replaced.
	const mismatch = refusal + " The request's header Host does not match its Origin."
	if s.config.OriginFlag != "" {
		return mismatch + s.remoteAdvice()
	}
	advice := " Behind a proxy, pass on the header Host with its port (nginx: proxy_set_header Host $http_host;)"
	if !s.config.AllowRemote {
		advice += " and set AllowRemote"
	}
	return mismatch + advice + ", or name the page's own origin in TrustedOrigins."
}

// remoteAdvice says how to serve more than local browsers.
func (s *Site) remoteAdvice() string {
	if s.config.OriginFlag != "" {
		return " Behind a proxy, name the page's own origin with " + s.config.OriginFlag + "."
	}
	return " To serve more, the program has to use web.WithPassword, or set AllowRemote."
}
