package pages

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
)

const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("X-Frame-Options", "DENY")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	// With no-referrer, browsers would also withhold the Origin of the page's own forms.
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
}

// admit reports whether the request may be served. If not, admit has answered it.
func (s *Site) admit(w http.ResponseWriter, r *http.Request) bool {
	if reason := s.refusal(r); reason != "" {
		http.Error(w, reason, http.StatusForbidden)
		return false
	}
	watched := &watchedWriter{ResponseWriter: w}
	if !s.config.Authenticate(watched, r) {
		if !watched.hasAnswer {
			http.Error(w, "You are not allowed to see this page.", http.StatusForbidden)
		}
		return false
	}

	switch isChange := r.Method == http.MethodPost; {
	case !isChange && r.Method != http.MethodGet && r.Method != http.MethodHead:
		w.Header().Set("Allow", "GET, HEAD, POST")
		http.Error(w, "The page knows only GET, HEAD and POST.", http.StatusMethodNotAllowed)
	case (isChange || r.URL.Query().Has("change")) && !s.config.AllowChanges:
		http.Error(w, "This page is read-only.", http.StatusForbidden)
	default:
		return true
	}
	return false
}

// refusal says why a request is refused whatever its credentials, or returns "".
func (s *Site) refusal(r *http.Request) string {
	switch {
	case s.config.Authenticate == nil: // a proxy on this machine can look just like a local browser
		return "The page has no login, so it answers no request. The program has to use web.WithPassword, or set Options.Authenticate."
	case s.invalidOrigin != nil:
		return "The program's TrustedOrigins are wrong, so the page answers no request: " + s.invalidOrigin.Error()
	case s.origins.Check(r) != nil:
		return s.originRefusal(r)
	case s.config.AllowRemote:
		return ""
	case !isLoopbackAddress(hostOf(r.RemoteAddr)):
		return "This page answers only its own machine." + s.remoteAdvice()
	case !isLoopbackName(hostOf(r.Host)): // another site can point its name at 127.0.0.1
		return "This page answers only as localhost, 127.0.0.1 or [::1]." + s.remoteAdvice()
	}
	for _, name := range forwardingHeaders { // a proxy on this machine makes every peer look local
		if len(r.Header.Values(name)) > 0 {
			return "This page does not answer through a proxy, and the request has the header " + name + "." + s.remoteAdvice()
		}
	}
	return ""
}

func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return strings.TrimSuffix(strings.TrimPrefix(address, "["), "]")
}

func isLoopbackAddress(host string) bool {
	address, err := netip.ParseAddr(host)
	return err == nil && address.Unmap().IsLoopback()
}

func isLoopbackName(host string) bool {
	return strings.EqualFold(strings.TrimSuffix(host, "."), "localhost") || isLoopbackAddress(host)
}

// watchedWriter notes whether an answer has begun.
type watchedWriter struct {
	http.ResponseWriter
	hasAnswer bool
}

func (w *watchedWriter) WriteHeader(status int) {
	w.hasAnswer = true
	w.ResponseWriter.WriteHeader(status)
}

func (w *watchedWriter) Write(b []byte) (int, error) {
	w.hasAnswer = true
	return w.ResponseWriter.Write(b)
}

// Unwrap returns the wrapped writer, for http.ResponseController.
func (w *watchedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
