-- Rows of Once in each stored form. The first three have only a scope and a job, as release 8 writes them.
INSERT INTO runnel_outbox_once (job, handled_at) VALUES
	('"" jobs AAAAAAAAAAAAAAAAAAAAAAAAAA', 946684800000),
	('"" jobs 0 1 946684800000', 946684800000),
	('"credit" jobs 0 2 946684800000', 946684800000),
	('in "q" "" "" jobs 0 3 946684800000', 946684800000);
