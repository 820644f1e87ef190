-- Further commands of psql, which only have to succeed. They show sizes, built-in objects, the types
-- of index entries, or definitions that PostgreSQL prints with further casts and line breaks.
SET search_path = lib, public, ext;
\d lib.*
\d+ lib.*
\df+ lib.*
\dp
\sf titles
\sf note
\dS+
\daS
\dA+
\dAc+
\dAf+
\dAo+ btree
\dAp+ btree
\db+
\dcS+
\dconfig+
\dC+
\ddS
\dDS+
\dfS+ l*
\dF+ english
\dFd+
\dFp+
\dFt+
\dgS+
\diS+
\dLS+
\dm+
\dnS+
\doS+ <
\dOS+
\dpS
\ds+
\dtS+
\dTS+
\dvS+
\dx+
\l+
\d+ pg_class
\d information_schema.tables
