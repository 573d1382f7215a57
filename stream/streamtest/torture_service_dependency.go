package streamtest

import (
	"context"
	"fmt"
)

// DependencyAddr returns the host and port for one of Service.Dependencies. With the context of Service.Run, or one derived from it, that
// is the proxy of that instance. With the context of Service.Before or Service.Check it is the real address.
//
// It panics for another context or an unknown name, since many clients take an empty address for their default server. TortureService
// reports a panic of those three functions.
func DependencyAddr(ctx context.Context, name string) string {
	call, ok := ctx.Value(serviceKey{}).(serviceCall)
	switch {
	case !ok:
		panic(fmt.Errorf("streamtest: DependencyAddr: %w", errNoServiceCall))
	case call.run.Dependencies[name] == "":
		panic(fmt.Sprintf("streamtest: DependencyAddr: %q is not in Service.Dependencies", name))
	case call.instance == nil:
		return call.run.Dependencies[name]
	}
	return call.instance.Dependencies[name]
}
