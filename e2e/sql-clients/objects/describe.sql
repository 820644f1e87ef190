-- The commands of psql that describe objects. Their output must be that of PostgreSQL.
\set ECHO all
SET search_path = lib, public, ext;
\d
\d (reader|journal|place|summary|book_folded|book_mark_key|book_id_seq)
\d+ (reader|journal|place|summary|lent|found)
\da+ lib.*
\dA
\db pg_default
\dc lib.*
\dconfig timezone
\dC+ lib.state
\dd lib.*
\ddp
\dD+ (amount|code|words)
\dE+
\des+
\det+
\deu+
\dew+
\df+ (price_of|logs|first_of|is_code|shelved)
\dfa lib.*
\dfn (folded|longer) text
\dfp lib.*
\dft lib.*
\dfw lib.*
\dF english
\dFd english_stem
\dFp
\dFt snowball
\dg+ (keeper|staff|ann|auditor)
\di
\dl+
\dm
\dn+
\do+ lib.*
\dO+ lib.*
\dp (reader|journal|cheap|summary)
\dP+
\dPi
\dPt
\drds
\dRp+
\dRs+
\ds
\dt
\dT+ (amount|code|place|state|states|weights|words)
\du "Bob B."
\dv
\dx
\dX
\dy+
\sf price_of
\sf+ is_code
\sv found
\z reader
SELECT :VERSION_NUM >= 160000 AS is_newer \gset
\if :is_newer
\drg (ann|auditor)
\zS reader
\endif
