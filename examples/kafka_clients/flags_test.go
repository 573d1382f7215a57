package reminders

import _ "github.com/runnelmq/runnel/internal/testkit" // defines -long
