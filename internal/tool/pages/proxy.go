package pages

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode"
)

// forwardingHeaders show that a request comes through a proxy, even for a page with Authenticate. Do not add to the list: programs run
// such a page without AllowRemote behind proxies that send other headers.
var forwardingHeaders = []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip", "Via"}

// proxyHeaderPrefixes begin the names of further headers that proxies and tunnels add, and that no browser sends.
var proxyHeaderPrefixes = []string{
	"X-Forwarded-", "X-Original-", "X-Envoy-", "X-Client-Ip", "X-Cluster-Client-Ip", "True-Client-Ip", "X-Varnish",
	"X-Amzn-Trace-Id", "Cdn-Loop", "Cf-", "Fly-", "Tailscale-",
}

// loginHeaders name the user that a proxy has logged in, so proxySign does not count them as signs of a proxy that admits all
// visitors. But they do not prove a login either, since a proxy without a login passes them on from any visitor. So they do not cancel
// any other sign.
var loginHeaders = []string{
	"X-Forwarded-User", "X-Forwarded-Email", "X-Forwarded-Groups", "X-Forwarded-Preferred-Username",
	"X-Forwarded-Access-Token",
}

// proxySign returns the evidence that a request has come through a proxy, such as "has the header Via", or "" if there is none.
func (s *Site) proxySign(r *http.Request) string {
	for _, name := range forwardingHeaders {
		if len(r.Header.Values(name)) > 0 {
			return "has the header " + name
		}
	}
	if s.config.Authenticate != nil {
		return ""
	}

	if r.ProtoMajor == 1 && r.ProtoMinor == 0 { // nginx's default
		return "uses HTTP/1.0"
	}
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		beginsName := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
		if slices.ContainsFunc(proxyHeaderPrefixes, beginsName) && !slices.Contains(loginHeaders, name) {
			return "has the header " + name
		}
	}
	return ""
}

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
		advice += " and set AllowRemote and Authenticate"
	}
	return mismatch + advice + ", or name the page's own origin in TrustedOrigins."
}

// remoteAdvice says how to serve more than local browsers.
func (s *Site) remoteAdvice() string {
	if s.config.OriginFlag != "" {
		return " Behind a proxy, name the page's own origin with " + s.config.OriginFlag + "."
	}
	return " To serve more, the program has to use web.WithPassword, or set AllowRemote and Authenticate."
}
