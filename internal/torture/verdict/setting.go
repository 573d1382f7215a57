package verdict

// Setting names a field of torture.Config that a message can advise on.
type Setting int

// These are the settings in messages.
const (
	SettingInput Setting = iota
	SettingOutput
	SettingOtherTopics
	SettingPartitions
	SettingExactlyOnce
	SettingOrdered
	SettingFirstStart
	SettingBadRecords
	SettingSecondInstance
	SettingIgnore
	SettingCheck
	SettingWithout
	SettingMaxRuns
	SettingQuiet
	SettingPatience
	SettingGrace
	SettingParallel
	SettingBefore
	SettingDependency
	SettingDependencyAddr // where the service finds the proxy; its value is the name of a dependency
)
