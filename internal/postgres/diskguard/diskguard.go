// Package diskguard names the triggers with which a primary refuses writes to a nearly full disk, and
// removes them. The agent's package reserve creates them.
package diskguard

const (
	// Function is the triggers' function, in pg_catalog.
	Function = "holdfast_refuse_write"
	// FunctionOID is an SQL expression, which is NULL in a database without the function.
	FunctionOID = "to_regproc('pg_catalog." + Function + "')"
	// DropFunctionSQL fails while a trigger is left.
	DropFunctionSQL = "DROP FUNCTION IF EXISTS pg_catalog." + Function + "()"

	// Marker is the comment on the agent's role while any database may have the triggers.
	Marker = "holdfast may have put triggers on the tables, to refuse writes to a nearly full disk"
)

// RemoveSQL returns a statement that removes the triggers whose rows of pg_trigger meet a condition.
// It needs a superuser, and the caller keeps DDL away from the tables.
//
// DROP TRIGGER would lock each table exclusively, on the standbys too. So this deletes the same
// rows, and then rewrites the table's row unchanged, which makes every session reload its triggers.
func RemoveSQL(condition string) string {
	return `WITH removed AS (DELETE FROM pg_trigger WHERE tgfoid = ` + FunctionOID + ` AND ` + condition + ` RETURNING oid, tgrelid),
	dependencies AS (DELETE FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND objid = ANY (ARRAY(SELECT oid FROM removed)))
	UPDATE pg_class SET relhastriggers = relhastriggers WHERE oid = ANY (ARRAY(SELECT tgrelid FROM removed))`
}
