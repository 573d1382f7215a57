package torture

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// Both become parts of lines for a shell, so they have no character that needs quotes.
var (
	dependencyName = regexp.MustCompile(`^[a-z][a-z0-9_]*$`)
	dependencyHost = regexp.MustCompile(`^[A-Za-z0-9_.:%-]+$`)
)

// dependencyNames returns the names of the dependencies, sorted.
func (c *Config) dependencyNames() []string { return slices.Sorted(maps.Keys(c.Dependencies)) }

// checkDependencies returns all that is wrong with the dependencies.
func (c *Config) checkDependencies() error {
	var errs []error
	setting := c.Spell(verdict.SettingDependency)
	for _, name := range c.dependencyNames() {
		if !dependencyName.MatchString(name) {
			errs = append(errs, fmt.Errorf("%s has the name %q; want lower-case letters, digits and _, with a letter first", setting, name))
		}
		if !isHostAndPort(c.Dependencies[name]) {
			// The text is not shown, since a URL may have a password.
			errs = append(errs, fmt.Errorf("%s needs a host and a port for %q, such as 127.0.0.1:5432, with a port up to 65535 and no URL",
				setting, name))
		}
	}
	if c.IsVirtual && len(c.Dependencies) > 0 {
		errs = append(errs, fmt.Errorf("%s needs real time, since a socket stops the time of a synctest bubble", setting))
	}
	if c.Only != nil && c.Only.IsAtDependency() && c.Dependencies[c.Only.Name] == "" {
		errs = append(errs, fmt.Errorf("the fault %v is at %q, which is not in %s", c.Only, c.Only.Name, setting))
	}
	return errors.Join(errs...)
}

func isHostAndPort(addr string) bool {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	number, err := strconv.ParseUint(port, 10, 16)
	return err == nil && number > 0 && dependencyHost.MatchString(host)
}

// prepare calls Service.Before.
func (c *campaign) prepare(ctx context.Context, service Service) error {
	limited, cancel := c.clock.withLimit(ctx, c.config.Patience)
	defer cancel()
	err := service.Before(limited)
	switch {
	case err == nil:
		return nil
	case limited.Err() != nil:
		return cmp.Or(context.Cause(ctx), fmt.Errorf("%s has not ended in %v", c.config.Spell(verdict.SettingBefore), c.config.Patience))
	}
	return fmt.Errorf("%s fails: %w", c.config.Spell(verdict.SettingBefore), err)
}

// passesUntouched reports whether the check passes in a run in which no service has started.
func (c *campaign) passesUntouched(ctx context.Context) (_ bool, err error) {
	service, err := c.config.NewService()
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, service.Close()) }()
	if err := c.prepare(ctx, service); err != nil {
		return false, err
	}
	ctx, cancel := c.clock.withLimit(ctx, earlyCheckTime)
	defer cancel()
	return service.Check(ctx, nil) == nil, nil
}

// vetDependencies returns an error if the clean runs show that faults at the dependencies would prove nothing, and notes what weakens them.
func (c *campaign) vetDependencies(ctx context.Context, clean *result, report *Report) error {
	config := &c.config
	before, check := config.Spell(verdict.SettingBefore), config.Spell(verdict.SettingCheck)
	for _, name := range config.dependencyNames() {
		switch {
		case !clean.traffic.hasConnected[name]:
			return fmt.Errorf("without any fault, the service has not connected to the proxy for %q, so no fault can come there. "+
				"It has to use the address in %s", name, config.Spell(verdict.SettingDependencyAddr, name))
		case len(clean.traffic.began[name]) == 0:
			report.notef("The service sends nothing to %q once it has input, so no fault comes there.", name)
		}
	}
	if len(config.Dependencies) == 0 {
		return nil
	}
	if clean.traffic.isEndless {
		report.notef("The service never stops sending new requests to %q. That has made the clean runs wait for %s.",
			config.dependencyNames(), config.Spell(verdict.SettingPatience))
	}
	if !config.HasCheck {
		report.notef("Only the output topics are judged. A write that is lost in %q needs %s.", config.dependencyNames(), check)
		return nil
	}

	isVacuous, err := c.passesUntouched(ctx)
	switch {
	case err != nil || !isVacuous:
		return err
	case !config.HasBefore:
		return fmt.Errorf("%s passes before the service has started, so it cannot show a lost record. "+
			"Remove what the last run has left in %q with %s", check, config.dependencyNames(), before)
	}
	report.notef("%s also passes right after %s, when the service has not started. So it may not show a lost record.", check, before)
	return nil
}

// sharingAdvice returns a sentence on how runs may have disturbed each other in their dependencies, or "".
func (c *Config) sharingAdvice() string {
	switch {
	case len(c.Dependencies) == 0:
		return ""
	case c.Parallel > 1:
		return fmt.Sprintf("Runs were side by side. Unless each has data of its own in %q, set %s to 1.",
			c.dependencyNames(), c.Spell(verdict.SettingParallel))
	case !c.HasBefore:
		return fmt.Sprintf("Each run finds what the last has left in %q, unless %s removes it.",
			c.dependencyNames(), c.Spell(verdict.SettingBefore))
	}
	return ""
}
