// Package nexmarksql states the queries of package nexmark in SQLite's SQL. Its test compares the two.
package nexmarksql

// schema splits the table events, whose rowid is their order. Each row keeps its JSON as body.
const schema = `
create table person as select body, body->>'ID' id, body->>'Name' name, body->>'City' city, body->>'State' state, body->>'At' at
	from (select event->'Person' body from events) where body is not null;

create table auction as select body, body->>'ID' id, body->>'Seller' seller, body->>'Category' category,
		body->>'At' at, body->>'Expires' expires
	from (select event->'Auction' body from events) where body is not null;

create table bid as select body, seq, body->>'Auction' auction, body->>'Bidder' bidder, body->>'Price' price, body->>'At' at,
		body->>'Extra' extra, date((body->>'At') / 1000, 'unixepoch') day
	from (select rowid seq, event->'Bid' body from events) where body is not null`

// counts gives a nexmark.Counts of an expression.
func counts(of string) string {
	return `json_object('All', count(` + of + `), 'ByBand', json_array(
		count(` + of + `) filter (where price < 10000),
		count(` + of + `) filter (where price between 10000 and 999999),
		count(` + of + `) filter (where price > 999999)))`
}

// queries give each result as JSON.
var queries = map[int]string{
	1: `select json_object('Auction', auction, 'Bidder', bidder, 'Price', price * 908 / 1000, 'At', at, 'Extra', extra) from bid`,

	2: `select json_object('Auction', auction, 'Price', price) from bid where auction % 123 = 0`,

	3: `select json_object('Seller', json_object('Name', name, 'City', city, 'State', state), 'Auction', a.id)
		from person p join auction a on seller = p.id where category = 10 and state in ('CA', 'ID', 'OR')`,

	4: `with sold as (
			select category, max(price) price from auction a join bid b on auction = id and b.at between a.at and expires group by id)
		select json_object('Category', category, 'Count', count(*), 'Sum', sum(price), 'Average', cast(avg(price) as integer))
		from sold group by category`,

	5: `with hops(n) as (values (1), (2), (3), (4), (5)),
			counted as (select (at / 2000 + n) * 2000 ends, auction, count(*) bids from bid, hops group by ends, auction),
			ranked as (select *, rank() over (partition by ends order by bids desc) place from counted)
		select json_object('End', ends, 'Auction', auction, 'Bids', bids) from ranked where place = 1`,

	7: `with ranked as (select *, rank() over (partition by at / 10000 order by price desc) place from bid)
		select json_object('Auction', auction, 'Bidder', bidder, 'Price', price, 'At', at, 'Extra', extra) from ranked where place = 1`,

	8: `select json_object('Person', id, 'Name', name, 'Start', at / 10000 * 10000)
		from person where (id, at / 10000) in (select seller, at / 10000 from auction)`,

	9: `with ranked as (
			select a.body sold, b.body winner, row_number() over (partition by id order by price desc, seq) place
			from auction a join bid b on auction = id and b.at between a.at and expires)
		select json_object('Auction', json(sold), 'Bid', json(winner)) from ranked where place = 1`,

	11: `with paused as (select bidder, at, seq, at - lag(at, 1, 0) over (partition by bidder order by seq) pause from bid),
			numbered as (select *, sum(pause >= 10000) over (partition by bidder order by seq) session from paused)
		select json_object('Bidder', bidder, 'Bids', count(*), 'Start', min(at), 'End', max(at) + 10000)
		from numbered group by bidder, session`,

	15: `select json_object('Day', day, 'Bids', ` + counts("*") + `, 'Bidders', ` + counts("distinct bidder") + `,
			'Auctions', ` + counts("distinct auction") + `)
		from bid group by day`,

	17: `select json_object('Auction', auction, 'Day', day, 'Bids', ` + counts("*") + `,
			'Min', min(price), 'Max', max(price), 'Sum', sum(price), 'Average', cast(avg(price) as integer))
		from bid group by auction, day`,

	18: `with ranked as (select body, row_number() over (partition by auction, bidder order by at desc, seq desc) place from bid)
		select body from ranked where place = 1`,

	19: `with ranked as (select body, row_number() over (partition by auction order by price desc, seq) place from bid)
		select json_object('Rank', place, 'Bid', json(body)) from ranked where place <= 10`,

	20: `select json_object('Auction', json(a.body), 'Bid', json(b.body)) from auction a join bid b on auction = id where category = 10`,
}
